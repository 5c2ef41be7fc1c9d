// The API's messages, as crates/api defines them.

export type State =
  "creating" | "starting" | "awake" | "sleeping" | "stopped" | "failing" | "unmanaged" | "deleting";
export type Activity = "wal_receiver" | "subscription" | "cron_job" | "autovacuum" | "unlogged_table";

export interface Bounds {
  min: number;
  max: number;
}

export interface Policy {
  cpu: Bounds;
  memory_bytes: Bounds;
  replicas: Bounds;
  sleep_after_ms: number;
  scale_up_after_ms: number;
  scale_down_after_ms: number;
  allowed_networks: string[];
  ignored_activities: Activity[];
  ignored_roles: string[];
  is_managed: boolean;
}

export interface Compute {
  name: string;
  state: "starting" | "writer" | "replica" | "draining" | "stopping";
  connections: number;
  cpu_cores: number;
  memory_bytes: number;
  lag_ms: number | null;
}

export interface Usage {
  awake_seconds: number;
  cpu_seconds: number;
  memory_byte_seconds: number;
  wakes: number;
  storage_bytes: number | null;
}

export interface Layout {
  quota_bytes: number | null;
  quota_used_bytes: number | null;
  share_count: number;
  is_splitting: boolean;
  shares: { share: string; holders: string[]; zones: number; bytes: number }[];
  activity: string | null;
  obstacle: string | null;
}

export interface Relay {
  state: "streaming" | "disconnected" | "diverged" | "gap" | "silent";
  message: string | null;
  lag_bytes: number | null;
  lag_ms: number | null;
}

export interface Regions {
  role: "primary" | "follower";
  source: { volume: string; nodes: string[]; relay: Relay } | null;
  followers: { volume: string; name: string | null; relay: Relay }[];
}

export type Action =
  { restore: { time?: string; from?: string } } | { reset: object } | { rename: { to: string } };

export interface Plan {
  action: Action;
  effects: string[];
}

export interface Operation {
  id: string;
  action: Action;
  state: "running" | "succeeded" | "failed" | "canceled";
  started_at_ms: number;
  progress: string | null;
  problem: { message: string } | null;
}

export interface Lifecycle {
  is_protected: boolean;
  expires_at_ms: number | null;
  former_state: { of: string; until_ms: number } | null;
  operation: Operation | null;
}

export interface Database {
  name: string;
  volume: string;
  state: State;
  postgres: number;
  created_at_ms: number;
  origin: { name: string; volume: string; time: string | null } | null;
  policy: Policy;
  uri: string;
  reader_uri: string;
  computes: Compute[];
  awake_reasons: { kind: string; detail: string }[];
  problem: string | null;
  warnings: string[];
  pending_restart: string[];
  usage: Usage;
  layout: Layout | null;
  regions: Regions;
  lifecycle: Lifecycle;
}

export interface Access {
  uri: string;
  reader_uri: string;
}

export interface Sample {
  time_ms: number;
  cpu_cores: number;
  memory_bytes: number;
  connections: number;
  commits_per_second: number;
  commit_latency_ms: number | null;
  lag_ms: number | null;
}

export interface SegmentCopy {
  node: string;
  zone: string;
  address: string;
  state: "complete" | "closed" | "behind" | "healing" | "damaged" | "missing" | "unreachable";
  detail: string | null;
  bytes: number;
  behind_bytes: number;
  progress: number | null;
  share: string | null;
  is_page_member: boolean;
}

export interface Storage {
  epoch: number;
  has_write_quorum: boolean;
  copies: SegmentCopy[];
}

export interface Finding {
  check: string;
  status: "ok" | "unknown" | "problem";
  volume: string | null;
  volume_name: string | null;
  message: string;
  remedy: string | null;
}

export interface Diagnosis {
  checked_at_ms: number;
  findings: Finding[];
}
