//! The state of a database.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::{DatabaseName, Layout, Policy, Regions};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Its creation is running, or was interrupted.
    Creating,
    Starting,
    Awake,
    /// The next connection wakes it.
    Sleeping,
    /// Connections are refused until it is started.
    Stopped,
    /// It should be awake, but has no writer, or as a follower no replica.
    Failing,
    /// Its servers are run by hand.
    Unmanaged,
    /// Its deletion is running, or was interrupted.
    Deleting,
}

/// A volume with a name and a policy.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Database {
    pub name: DatabaseName,
    pub volume: Uuid,
    pub state: State,
    /// The major version of PostgreSQL.
    pub postgres: u32,
    /// Milliseconds since 1970.
    pub created_at_ms: u64,
    pub origin: Option<Origin>,
    pub policy: Policy,
    /// The writer's URI, without the password.
    pub uri: String,
    /// The readers' URI, without the password.
    pub reader_uri: String,
    pub computes: Vec<Compute>,
    pub awake_reasons: Vec<AwakeReason>,
    /// The reason for the state `failing`.
    pub problem: Option<String>,
    pub warnings: Vec<String>,
    /// Parameters whose new values take effect at the next start.
    pub pending_restart: Vec<String>,
    pub usage: Usage,
    /// Absent until the storage nodes have answered.
    pub layout: Option<Layout>,
    #[serde(default)]
    pub regions: Regions,
}

/// The database from which a branch was made. It may have been deleted since.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Origin {
    pub name: DatabaseName,
    pub volume: Uuid,
    /// The time of the branch's data, if it was not the present.
    pub time: Option<String>,
}

/// A reason why a database does not sleep.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct AwakeReason {
    /// `connection`, `recent_use`, `policy`, or the name of an activity.
    pub kind: String,
    pub detail: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ComputeState {
    Starting,
    Writer,
    Replica,
    /// A replica that gets no new connections.
    Draining,
    Stopping,
}

/// One PostgreSQL server of a database.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Compute {
    pub name: String,
    pub state: ComputeState,
    /// The postmaster's process ID.
    pub pid: Option<u32>,
    pub port: Option<u16>,
    pub connections: u32,
    pub cpu_cores: f64,
    pub memory_bytes: u64,
    pub lag_ms: Option<f64>,
}

/// The resources that a database has used on this supervisor's machine, and its present size.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    pub awake_seconds: f64,
    pub cpu_seconds: f64,
    pub memory_byte_seconds: f64,
    pub wakes: u64,
    /// Pages and log of one copy.
    pub storage_bytes: Option<u64>,
}

/// The load of all of a database's computes since the previous sample. A sleeping database gets no samples.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    pub cpu_cores: f64,
    pub memory_bytes: u64,
    pub connections: u32,
    pub commits_per_second: f64,
    /// The mean wait of a commit for the quorum.
    pub commit_latency_ms: Option<f64>,
    /// The lag of the slowest replica.
    pub lag_ms: Option<f64>,
}

/// The last lines of the computes' logs, the oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Logs {
    pub lines: Vec<String>,
}

impl Logs {
    pub const DEFAULT_LINES: u32 = 100;
    pub const MAX_LINES: u32 = 10_000;
}
