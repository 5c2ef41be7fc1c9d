//! The collector of metrics, which reads every node once per scrape. All names begin with `pg_quorum_`; LSNs are byte
//! positions in the log. Only open segments have metrics of their own.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use quorum::segment::SegmentState;
use quorum::succession::ServerReport;
use types::{Lsn, NodeName};

use crate::access::Access;
use crate::derived::DerivedStats;
use crate::node::{Condition, ListedSegment, OpenSegment, Segments};

/// A node whose metrics are collected.
#[derive(Clone)]
pub struct ObservedNode {
    pub segments: Arc<Segments>,
    /// The number of requests for pages that were refused because of their segment, their epoch or their LSN.
    pub refused_page_requests: Arc<AtomicU64>,
    pub access: Arc<Access>,
}

/// All nodes of the process.
pub struct Nodes(pub Vec<ObservedNode>);

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.0.iter().map(|node| &node.segments.config().name.0);
        f.debug_list().entries(names).finish()
    }
}

/// The state of one open segment at one moment.
struct Reading {
    identity: (types::VolumeId, types::SegmentId),
    open: Arc<OpenSegment>,
    labels: Vec<(&'static str, String)>,
    derived: DerivedStats,
    scl: Lsn,
    vdl: Lsn,
    epoch: u64,
    is_active: bool,
    /// The SCL that each peer reported last.
    peers: Vec<(NodeName, Lsn)>,
    replicas: Vec<ServerReport>,
}

/// Name, help, value.
type Figure = (&'static str, &'static str, fn(&Reading) -> u64);
type Durations = (&'static str, &'static str, fn(&OpenSegment) -> &Histogram);
type NodeFigure = (&'static str, &'static str, fn(&ObservedNode) -> u64);
type PeerFigure = (&'static str, &'static str, fn(&Reading, Lsn) -> u64);
type ReplicaFigure = (&'static str, &'static str, fn(&ServerReport) -> f64);

const NODE_GAUGES: [NodeFigure; 6] = [
    (
        "node_tasks_failing",
        "The node's own background tasks that have panicked recently or keep failing",
        |node| node.segments.tasks.failing().len() as u64,
    ),
    (
        "disk_free_bytes",
        "Free space on the disk of the data directory",
        |node| node.segments.free_bytes(),
    ),
    ("draining", "1 if the node takes no new segments", |node| {
        u64::from(node.segments.is_draining())
    }),
    ("segments_open", "Segments that are in service", |node| {
        count(node, |it| matches!(it, Condition::Open(_)))
    }),
    (
        "segments_closed",
        "Segments that open with the next request",
        |node| count(node, |it| matches!(it, Condition::Closed(_))),
    ),
    ("segments_unusable", "Segments that cannot be opened", |node| {
        count(node, |it| {
            matches!(it, Condition::Unusable { .. } | Condition::TooNew { .. })
        })
    }),
];

const NODE_COUNTERS: [NodeFigure; 3] = [
    (
        "page_requests_refused",
        "Requests for pages that were refused",
        |node| node.refused_page_requests.load(Ordering::Relaxed),
    ),
    (
        "requests_unauthenticated",
        "Requests without a valid token",
        |node| node.access.refusals.unauthenticated(),
    ),
    (
        "requests_not_permitted",
        "Requests that their token or certificate does not permit",
        |node| node.access.refusals.not_permitted(),
    ),
];

const GAUGES: [Figure; 22] = [
    (
        "low_on_space",
        "1 if the disk has space only for commands that free some",
        |it| u64::from(it.open.derived.is_low_on_space()),
    ),
    (
        "tasks_failing",
        "Background tasks that have panicked recently or keep failing",
        |it| it.open.failing_tasks().len() as u64,
    ),
    (
        "membership_version",
        "Version of the membership; each replacement adds two",
        |it| {
            it.open
                .segment
                .membership()
                .map_or(0, |membership| membership.version)
        },
    ),
    ("membership_joint", "1 while members are being replaced", |it| {
        u64::from(
            it.open
                .segment
                .membership()
                .is_some_and(|membership| membership.is_joint()),
        )
    }),
    ("active", "1 if the segment takes part in the quorum", |it| {
        u64::from(it.is_active)
    }),
    (
        "epoch",
        "Number of the epoch that the segment has started",
        |it| it.epoch,
    ),
    ("scl_lsn", "End of the durable log on this node", |it| it.scl.0),
    (
        "vdl_lsn",
        "The volume's durable LSN, as far as this node knows",
        |it| it.vdl.0,
    ),
    ("indexed_lsn", "LSN up to which pages can be read", |it| {
        it.derived.indexed.0
    }),
    (
        "applied_lsn",
        "LSN up to which the log has been turned into pages",
        |it| it.derived.applied.0,
    ),
    (
        "backlog_bytes",
        "Log that has not been turned into pages yet",
        |it| it.scl.0.saturating_sub(it.derived.applied.0),
    ),
    (
        "left_behind",
        "1 if the segment was away too long to be completed from its peers' logs",
        |it| u64::from(it.open.segment.left_behind().is_some()),
    ),
    ("log_size_bytes", "Log files", |it| {
        it.open.segment.log().bytes_on_disk()
    }),
    ("page_store_size_bytes", "Size of the page store on disk", |it| {
        it.derived.store_bytes
    }),
    (
        "index_memory_bytes",
        "Memory used by the index of records that have not been turned into pages yet",
        |it| it.derived.memory_bytes,
    ),
    ("indexed_pages", "Pages that have records in the index", |it| {
        it.derived.indexed_pages
    }),
    (
        "copy_size_bytes",
        "Size of the peer's snapshot that is being copied; 0 without a copy",
        |it| it.derived.copy.total_bytes,
    ),
    (
        "copy_done_bytes",
        "Part of that snapshot that has arrived",
        |it| it.derived.copy.copied_bytes,
    ),
    (
        "scrub_size_bytes",
        "Estimated size of the current or last pass of the scrub",
        |it| it.derived.scrub.total_bytes,
    ),
    ("scrub_done_bytes", "Part of that pass that has been read", |it| {
        it.derived.scrub.read_bytes
    }),
    (
        "scrub_completed_timestamp_seconds",
        "When the last pass of the scrub ended; 0 if none has",
        |it| it.derived.scrub.completed_at,
    ),
    ("pages_unbuildable", "Pages that wait for a peer's copy", |it| {
        it.derived.pages_unbuildable
    }),
];

const COUNTERS: [Figure; 11] = [
    (
        "records_received",
        "Records received from the writer and from peers",
        |it| log_counter(it, |log| &log.records),
    ),
    ("log_written_bytes", "Bytes written to the log", |it| {
        log_counter(it, |log| &log.bytes)
    }),
    ("wal_indexed_bytes", "WAL that was indexed", |it| {
        it.derived.wal_bytes_indexed
    }),
    ("records_indexed", "Records that were indexed", |it| {
        it.derived.records_indexed
    }),
    (
        "index_full_waits",
        "Number of times that indexing waited for memory",
        |it| it.derived.index_full_waits,
    ),
    ("images_written", "Pages written to the page store", |it| {
        it.derived.images_written
    }),
    (
        "round_rests",
        "Number of times that building pages rested because records were arriving",
        |it| it.derived.round_rests,
    ),
    ("pages_served", "Pages served to readers", |it| {
        it.derived.pages_served
    }),
    (
        "pages_failed",
        "Pages that readers requested but that could not be built",
        |it| it.derived.pages_failed,
    ),
    (
        "scrub_findings",
        "Damaged places that the scrub has found",
        |it| it.derived.scrub.findings,
    ),
    ("pages_mended", "Pages replaced by a peer's copy", |it| {
        it.derived.pages_mended
    }),
];

const HISTOGRAMS: [Durations; 2] = [
    (
        "log_sync_seconds",
        "Time to write and sync a group of records",
        |open| open.segment.log().counters.sync_time.histogram(),
    ),
    (
        "page_request_seconds",
        "Time to answer a request for pages",
        |open| open.page_request_time.histogram(),
    ),
];

const PEER_GAUGES: [PeerFigure; 3] = [
    (
        "peer_scl_lsn",
        "End of a peer's log, as last reported",
        |_, scl| scl.0,
    ),
    (
        "peer_behind_bytes",
        "Durable log of the volume that a peer does not have yet",
        |it, scl| it.vdl.0.saturating_sub(scl.0),
    ),
    (
        "peer_left_behind",
        "1 if this node no longer keeps the log that a peer lacks",
        |it, scl| u64::from(scl < it.open.segment.log().begin()),
    ),
];

const REPLICA_GAUGES: [ReplicaFigure; 5] = [
    (
        "replica_read_point_lsn",
        "End of the log that a replica has replayed",
        |it| it.read_point.0 as f64,
    ),
    (
        "replica_lag_bytes",
        "Durable log that a replica has not replayed yet",
        |it| it.lag_bytes as f64,
    ),
    (
        "replica_lag_seconds",
        "Time from a commit until a replica shows it",
        |it| it.lag.as_secs_f64(),
    ),
    (
        "replica_holds",
        "Nodes that keep a replica's read point readable",
        |it| it.holds.into(),
    ),
    ("replica_priority", "A replica's priority in a failover", |it| {
        it.priority.into()
    }),
];

impl Collector for Nodes {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_nodes(&mut encoder, &self.0)?;
        super::health::encode(&mut encoder, &self.0)?;
        let listed = self.0.iter().flat_map(|node| node.segments.list());
        let readings: Vec<Reading> = listed.filter_map(read).collect();
        for (name, help, value) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for reading in &readings {
                ConstGauge::new(value(reading)).encode(family.encode_family(&reading.labels)?)?;
            }
        }
        for (name, help, value) in COUNTERS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for reading in &readings {
                ConstCounter::new(value(reading)).encode(family.encode_family(&reading.labels)?)?;
            }
        }
        for (name, help, histogram) in HISTOGRAMS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            for reading in &readings {
                histogram(&reading.open).encode(family.encode_family(&reading.labels)?)?;
            }
        }
        for (name, help, value) in PEER_GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for reading in &readings {
                for (peer, scl) in &reading.peers {
                    let mut labels = reading.labels.clone();
                    labels.push(("peer", peer.0.clone()));
                    ConstGauge::new(value(reading, *scl)).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        super::archive::encode(&mut encoder, readings.iter().map(|it| (&*it.open, &it.labels)))?;
        super::readiness::encode(&mut encoder, readings.iter().map(|it| (&*it.open, &it.labels)))?;
        super::regions::encode(
            &mut encoder,
            readings.iter().map(|it| (&*it.open, it.identity, &it.labels)),
        )?;
        encode_replicas(&mut encoder, &readings)
    }
}

fn encode_replicas(encoder: &mut DescriptorEncoder<'_>, readings: &[Reading]) -> fmt::Result {
    let mut replicas = Vec::new();
    for reading in readings {
        for replica in &reading.replicas {
            let mut labels = reading.labels.clone();
            labels.push(("replica", replica.name.clone()));
            labels.push(("compute", replica.compute.to_string()));
            replicas.push((replica, labels));
        }
    }
    for (name, help, value) in REPLICA_GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (replica, labels) in &replicas {
            ConstGauge::new(value(replica)).encode(family.encode_family(labels)?)?;
        }
    }
    let help = "1 for the state that a replica is in";
    let mut family = encoder.encode_descriptor("replica_state", help, None, MetricType::Gauge)?;
    for (replica, mut labels) in replicas {
        labels.push(("state", replica.state_name().to_owned()));
        ConstGauge::new(1_u64).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

fn encode_nodes(encoder: &mut DescriptorEncoder<'_>, nodes: &[ObservedNode]) -> fmt::Result {
    let labels = |node: &ObservedNode| [("node", node.segments.config().name.0.clone())];
    for (name, help, value) in NODE_GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for node in nodes {
            ConstGauge::new(value(node)).encode(family.encode_family(&labels(node))?)?;
        }
    }
    for (name, help, value) in NODE_COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for node in nodes {
            ConstCounter::new(value(node)).encode(family.encode_family(&labels(node))?)?;
        }
    }
    Ok(())
}

fn read(listed: ListedSegment) -> Option<Reading> {
    let volume = listed.volume()?;
    let Condition::Open(open) = listed.condition else {
        return None;
    };
    let labels = vec![
        ("node", open.segment.settings().node.0.clone()),
        ("volume", volume.to_string()),
        ("segment", listed.segment.to_string()),
    ];
    let peers = open.segment.peers();
    let derived = open.derived.stats();
    let servers = open.segment.outlook().servers.into_iter();
    let replicas = servers
        .map(|listing| listing.report)
        .filter(ServerReport::is_replica);
    Some(open.segment.with_machine(|machine| Reading {
        identity: (volume, listed.segment),
        open: Arc::clone(&open),
        labels,
        derived,
        scl: machine.scl(),
        vdl: machine.vdl(),
        epoch: machine.started().number,
        is_active: machine.state() == SegmentState::Active,
        peers,
        replicas: replicas.collect(),
    }))
}

fn log_counter(reading: &Reading, counter: fn(&crate::log::LogCounters) -> &AtomicU64) -> u64 {
    counter(&reading.open.segment.log().counters).load(Ordering::Relaxed)
}

fn count(node: &ObservedNode, is_counted: fn(&Condition) -> bool) -> u64 {
    node.segments
        .list()
        .iter()
        .filter(|listed| is_counted(&listed.condition))
        .count() as u64
}
