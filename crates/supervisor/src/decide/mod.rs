//! Decides which computes a database has: policy, reports and time go in, commands come out. No I/O, no clock.
//!
//! A [`Planner`] may be replaced with a new one at any moment, and any command may be lost. It does not decide who writes: a
//! compute that it starts as a writer gets the volume only if no other server holds the lease.
//!
//! [`growth`] decides in the same way which volumes to split and which segments to move.

mod backoff;
pub mod growth;
mod placement;
mod planner;
mod replicas;
mod rollout;
mod scaling;
mod sleep;

use std::collections::BTreeMap;
use std::fmt;

use agent::messages::{Order, Report, StartAs};
use api::Policy;
use quorum::Monotonic;

pub use planner::Planner;
pub use sleep::WAKE_WITHOUT_LOGIN;

/// The number of a compute within its database. It is used again after the compute has been removed.
pub type Slot = u32;

/// The volume's writer according to the storage nodes. It may be a few seconds old.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Lease {
    #[default]
    Unknown,
    Free,
    Own(Slot),
    /// A server that this supervisor does not run.
    Foreign,
}

/// The input of one decision.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub now: Monotonic,
    pub policy: &'a Policy,
    /// False if the database must have no computes.
    pub may_run: bool,
    /// Whether a client or a command waits for the writer, or uses it.
    pub is_wanted: bool,
    /// Whether a planned failover needs a replica, whatever the policy says.
    pub needs_replica: bool,
    /// Whether the volume follows one in another region, so that it can have only replicas.
    pub is_follower: bool,
    pub computes: &'a BTreeMap<Slot, Report>,
    pub lease: Lease,
    /// No compute can use more cores than its machine has. Pods report their own number.
    pub machine_cores: f64,
}

impl Situation<'_> {
    /// Returns all computes but the writer, if there is one.
    fn others(&self, writer: impl Into<Option<Slot>>) -> impl Iterator<Item = (Slot, &Report)> {
        let writer = writer.into();
        self.computes
            .iter()
            .map(|(slot, report)| (*slot, report))
            .filter(move |(slot, _)| Some(*slot) != writer)
    }

    fn free_slot(&self, region: u32) -> Slot {
        (region * api::REGION_SLOTS + 1..Slot::MAX)
            .find(|slot| !self.computes.contains_key(slot))
            .expect("a database has few computes")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    Start(Slot, StartAs),
    Order(Slot, Order),
    Kill(Slot),
    /// Forget a compute that has ended.
    Remove(Slot),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Start(slot, StartAs::Writer) => write!(f, "starting compute {slot} as the writer"),
            Command::Start(slot, StartAs::Replica { .. } | StartAs::FollowerReplica) => {
                write!(f, "starting compute {slot} as a replica")
            }
            Command::Order(slot, Order::StopIfIdle(_)) => write!(f, "stopping compute {slot} if it is idle"),
            Command::Order(slot, Order::Stop) => write!(f, "stopping compute {slot}"),
            Command::Order(slot, Order::Drain) => write!(f, "draining compute {slot}"),
            Command::Order(slot, Order::Promote) => {
                write!(f, "promoting compute {slot}, because the writer is outdated")
            }
            Command::Kill(slot) => write!(f, "killing the hung compute {slot}"),
            Command::Remove(slot) => write!(f, "removing compute {slot}"),
        }
    }
}
