//! The collector of metrics, which reads every node once per scrape. All names begin with `pg_quorum_`; LSNs are byte
//! positions in the log.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use quorum::segment::SegmentState;
use quorum::succession::ServerReport;
use types::{Lsn, NodeName};

use super::PageRequests;
use crate::access::Access;
use crate::derived::{Derived, DerivedStats};
use crate::segment::Segment;

/// A node whose metrics are collected.
#[derive(Clone)]
pub struct ObservedNode {
    pub segment: Arc<Segment>,
    pub derived: Arc<Derived>,
    pub page_requests: Arc<PageRequests>,
    pub access: Arc<Access>,
    /// The data directory, whose disk's free space is reported.
    pub data: PathBuf,
}

/// All nodes of the process.
pub struct Nodes(pub Vec<ObservedNode>);

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.0.iter().map(|node| &node.segment.settings().node.0);
        f.debug_list().entries(names).finish()
    }
}

/// The state of one node at one moment.
struct Reading<'a> {
    node: &'a ObservedNode,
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
type Figure = (&'static str, &'static str, fn(&Reading<'_>) -> u64);
type Durations = (&'static str, &'static str, fn(&ObservedNode) -> &Histogram);
type PeerFigure = (&'static str, &'static str, fn(&Reading<'_>, Lsn) -> u64);
type ReplicaFigure = (&'static str, &'static str, fn(&ServerReport) -> f64);

const GAUGES: [Figure; 14] = [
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
        |it| u64::from(it.node.segment.left_behind().is_some()),
    ),
    ("log_size_bytes", "Log files", |it| {
        it.node.segment.log().bytes_on_disk()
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
    ("pages_unbuildable", "Pages that wait for a peer's copy", |it| {
        it.derived.pages_unbuildable
    }),
    (
        "disk_free_bytes",
        "Free space on the disk of the data directory",
        |it| free_bytes(it.node),
    ),
];

const COUNTERS: [Figure; 12] = [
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
    ("pages_served", "Pages served to readers", |it| {
        it.derived.pages_served
    }),
    (
        "pages_failed",
        "Pages that readers requested but that could not be built",
        |it| it.derived.pages_failed,
    ),
    ("pages_mended", "Pages replaced by a peer's copy", |it| {
        it.derived.pages_mended
    }),
    (
        "page_requests_refused",
        "Requests for pages that were refused",
        |it| it.node.page_requests.refused.load(Ordering::Relaxed),
    ),
    (
        "requests_unauthenticated",
        "Requests without a valid token",
        |it| it.node.access.refusals.unauthenticated(),
    ),
    (
        "requests_not_permitted",
        "Requests that their token or certificate does not permit",
        |it| it.node.access.refusals.not_permitted(),
    ),
];

const HISTOGRAMS: [Durations; 2] = [
    (
        "log_sync_seconds",
        "Time to write and sync a group of records",
        |node| node.segment.log().counters.sync_time.histogram(),
    ),
    (
        "page_request_seconds",
        "Time to answer a request for pages",
        |node| node.page_requests.answered.histogram(),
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
        |it, scl| u64::from(scl < it.node.segment.log().begin()),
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
        let readings: Vec<Reading<'_>> = self.0.iter().map(read).collect();
        for (name, help, value) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for reading in &readings {
                ConstGauge::new(value(reading)).encode(family.encode_family(&reading.labels())?)?;
            }
        }
        for (name, help, value) in COUNTERS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for reading in &readings {
                ConstCounter::new(value(reading)).encode(family.encode_family(&reading.labels())?)?;
            }
        }
        for (name, help, histogram) in HISTOGRAMS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
            for reading in &readings {
                histogram(reading.node).encode(family.encode_family(&reading.labels())?)?;
            }
        }
        for (name, help, value) in PEER_GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for reading in &readings {
                for (peer, scl) in &reading.peers {
                    let [node] = reading.labels();
                    let labels = [node, ("peer", peer.0.as_str())];
                    ConstGauge::new(value(reading, *scl)).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        encode_replicas(&mut encoder, &readings)
    }
}

fn encode_replicas(encoder: &mut DescriptorEncoder<'_>, readings: &[Reading<'_>]) -> fmt::Result {
    let mut replicas = Vec::new();
    for reading in readings {
        for replica in &reading.replicas {
            let labels = vec![
                ("node", reading.node.segment.settings().node.0.clone()),
                ("replica", replica.name.clone()),
                ("compute", replica.compute.to_string()),
            ];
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

impl Reading<'_> {
    fn labels(&self) -> [(&'static str, &str); 1] {
        [("node", &self.node.segment.settings().node.0)]
    }
}

fn read(node: &ObservedNode) -> Reading<'_> {
    let peers = node.segment.peers();
    let derived = node.derived.stats();
    let servers = node.segment.outlook().servers.into_iter();
    let replicas = servers
        .map(|listing| listing.report)
        .filter(ServerReport::is_replica);
    node.segment.with_machine(|machine| Reading {
        node,
        derived,
        scl: machine.scl(),
        vdl: machine.vdl(),
        epoch: machine.started().number,
        is_active: machine.state() == SegmentState::Active,
        peers,
        replicas: replicas.collect(),
    })
}

fn log_counter(
    reading: &Reading<'_>,
    counter: fn(&crate::log::LogCounters) -> &std::sync::atomic::AtomicU64,
) -> u64 {
    counter(&reading.node.segment.log().counters).load(Ordering::Relaxed)
}

/// Returns the space that is free for users other than root, or 0 if it is not known.
fn free_bytes(node: &ObservedNode) -> u64 {
    rustix::fs::statvfs(&node.data).map_or(0, |room| room.f_bavail.saturating_mul(room.f_frsize))
}
