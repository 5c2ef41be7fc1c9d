//! The facts that a server announces about itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{ComputeId, Lsn, PgMajor};

use super::ServerDetails;

/// The longest name of a server, as for PostgreSQL's `application_name`.
pub const MAX_NAME_BYTES: usize = 63;
/// The longest host name that DNS allows.
pub const MAX_HOST_BYTES: usize = 253;

/// A server's role and, for a replica, the state of its redo.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ServerState {
    Writer,
    /// A replica that accepts no queries yet.
    Starting,
    /// A replica that receives the log from another server.
    Streaming,
    /// A replica that is not connected to another server, or whose log the nodes do not confirm.
    Waiting,
    /// A replica whose redo has been paused.
    Paused,
}

/// A replica's intention to become the writer. A planned claim outranks the other kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Claim {
    /// The writer's lease is over.
    Unplanned,
    /// An operator has ordered it, so a living writer hands the volume over.
    Planned,
}

/// One server of a volume, as it describes itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServerReport {
    pub compute: ComputeId,
    /// For people. Several servers may have the same name.
    pub name: String,
    /// The host at which other servers reach this one. `None` if it does not listen on TCP.
    pub host: Option<String>,
    pub port: u16,
    /// PostgreSQL's `server_version_num`, or 0 if it is not known.
    pub version: u32,
    pub state: ServerState,
    /// The number of the epoch under which the server writes or reads.
    pub epoch: u64,
    /// The end of the log that a replica has replayed.
    pub read_point: Lsn,
    /// The durable log after the read point.
    pub lag_bytes: u64,
    /// The time from a commit until the replica shows it.
    pub lag: Duration,
    /// The number of segments that keep the read point readable.
    pub holds: u32,
    /// The replica with the highest priority succeeds the writer. With 0, a replica does so only if it is ordered to.
    pub priority: u32,
    pub claim: Option<Claim>,
    /// `None` if the server, or the node that lists it, has release 0.1.0.
    pub details: Option<ServerDetails>,
}

impl ServerReport {
    /// Returns the report of a server about which nothing else is known yet.
    pub fn new(compute: ComputeId, state: ServerState) -> ServerReport {
        ServerReport {
            compute,
            name: String::new(),
            host: None,
            port: 0,
            version: 0,
            state,
            epoch: 0,
            read_point: Lsn::INVALID,
            lag_bytes: 0,
            lag: Duration::ZERO,
            holds: 0,
            priority: 0,
            claim: None,
            details: None,
        }
    }

    pub fn is_replica(&self) -> bool {
        self.state != ServerState::Writer
    }

    /// Returns the server's version of pg_quorum, if it is known.
    pub fn release(&self) -> Option<&str> {
        Some(&self.details.as_ref()?.release)
    }

    pub fn setting_differences(&self) -> Option<&str> {
        self.details.as_ref()?.setting_differences.as_deref()
    }

    pub fn waiting_reason(&self) -> Option<&str> {
        self.details.as_ref()?.waiting_reason.as_deref()
    }

    /// Returns the state as SQL, the tool and metrics show it.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            _ if self.claim.is_some() => "taking over",
            ServerState::Writer => "writer",
            ServerState::Starting => "starting",
            ServerState::Streaming => "streaming",
            ServerState::Waiting => "waiting",
            ServerState::Paused => "paused",
        }
    }

    /// Returns a warning if the server has another minor release than the one that this build's redo was tested against.
    pub fn release_warning(&self) -> Option<String> {
        let major = PgMajor::try_from(self.version / 10_000).ok()?;
        let (minor, tested) = (self.version % 10_000, major.tested_minor());
        (minor != tested).then(|| {
            format!("redo was tested with PostgreSQL {major}.{tested}, but the server {} has {major}.{minor}, whose WAL may differ", self.name)
        })
    }

    /// Returns the lag in milliseconds, with three decimals.
    pub fn lag_ms(&self) -> f64 {
        self.lag.as_micros() as f64 / 1000.0
    }
}

/// A server's periodic message to a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Announcement {
    pub report: ServerReport,
    /// The length of a writer's lease from now on; zero gives it up. Ignored for a replica.
    pub lease: Duration,
}
