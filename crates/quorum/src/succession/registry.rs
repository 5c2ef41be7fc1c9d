//! A segment's list of the volume's servers. It is not persisted, because the servers repeat their announcements.

use std::time::Duration;

use types::ComputeId;

use super::{Claim, ServerReport};
use crate::Monotonic;

/// The most servers to list that may write, and the most that may only read.
pub const MAX_SERVERS: usize = 32;
/// How long to list a server after its last announcement.
const LISTED_FOR: Duration = Duration::from_secs(2);
/// The same for a server with a claim, which is silent while it restarts as the writer.
const CLAIM_LISTED_FOR: Duration = Duration::from_secs(5);
/// How long to keep an order that its replica has not taken up.
const ORDER_KEPT_FOR: Duration = Duration::from_secs(3);

/// A server in a segment's list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    pub report: ServerReport,
    /// The time since the segment received the report.
    pub age: Duration,
}

#[derive(Clone, Debug)]
struct Entry {
    report: ServerReport,
    received_at: Monotonic,
    may_write: bool,
}

impl Entry {
    fn is_current(&self, now: Monotonic) -> bool {
        let lifetime = match self.report.claim {
            Some(_) => CLAIM_LISTED_FOR,
            None => LISTED_FOR,
        };
        now < self.received_at.after(lifetime)
    }
}

/// The servers that have announced themselves recently, and an operator's order to one of them.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    entries: Vec<Entry>,
    /// The replica that is to become the writer, and when the order ends.
    order: Option<(ComputeId, Monotonic)>,
}

impl Registry {
    /// Lists a server in place of its previous report. A sender that may not write to the volume is listed without priority
    /// and claim, and displaces no server that may.
    pub fn list(&mut self, mut report: ServerReport, may_write: bool, now: Monotonic) {
        let compute = report.compute;
        let is_replaced = |entry: &Entry| entry.report.compute == compute && (may_write || !entry.may_write);
        self.entries
            .retain(|entry| entry.is_current(now) && !is_replaced(entry));
        let equals = self.entries.iter().filter(|entry| entry.may_write == may_write);
        if equals.count() >= MAX_SERVERS || self.entries.iter().any(|entry| entry.report.compute == compute) {
            return;
        }
        if !may_write {
            report.priority = 0;
            report.claim = None;
            if let Some(details) = &mut report.details {
                let obstacle = "its token does not allow writing: give it a writer's token";
                details.obstacles.insert(0, obstacle.to_owned());
            }
        }
        if report.claim == Some(Claim::Planned) || !report.is_replica() {
            self.order.take_if(|(successor, _)| *successor == compute);
        }
        self.entries.push(Entry {
            report,
            received_at: now,
            may_write,
        });
    }

    /// Keeps the order that `successor` become the writer, in place of any other.
    pub fn order(&mut self, successor: ComputeId, now: Monotonic) {
        self.order = Some((successor, now.after(ORDER_KEPT_FOR)));
    }

    /// Returns the replica for which an order is waiting.
    pub fn successor(&self, now: Monotonic) -> Option<ComputeId> {
        let (successor, end) = self.order?;
        (now < end).then_some(successor)
    }

    /// Returns the listed writer with the latest epoch.
    pub fn writer(&self, now: Monotonic) -> Option<&ServerReport> {
        let current = self.entries.iter().filter(|entry| entry.is_current(now));
        let writers = current
            .map(|entry| &entry.report)
            .filter(|report| !report.is_replica());
        writers.max_by_key(|report| report.epoch)
    }

    pub fn listings(&self, now: Monotonic) -> Vec<Listing> {
        let current = self.entries.iter().filter(|entry| entry.is_current(now));
        let listing = |entry: &Entry| Listing {
            report: entry.report.clone(),
            age: entry.received_at.until(now),
        };
        current.map(listing).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::succession::ServerState;

    const START: Monotonic = Monotonic(Duration::ZERO);

    fn claimant() -> ServerReport {
        ServerReport {
            priority: 7,
            claim: Some(Claim::Planned),
            ..ServerReport::new(ComputeId::random(), ServerState::Streaming)
        }
    }

    #[test]
    fn servers_that_may_only_read_neither_compete_nor_displace_others() {
        let mut registry = Registry::default();
        for _ in 0..2 * MAX_SERVERS {
            registry.list(claimant(), false, START);
        }
        let entitled = claimant();
        registry.list(entitled.clone(), true, START);
        registry.list(entitled.clone(), false, START);
        let mut listings = registry.listings(START);
        assert_eq!(listings.len(), MAX_SERVERS + 1);
        listings.retain(|listing| listing.report.priority > 0 || listing.report.claim.is_some());
        assert_eq!(listings.len(), 1);
        assert_eq!(listings[0].report, entitled);
    }

    #[test]
    fn an_order_ends_when_its_replica_takes_it_up_or_its_time_is_over() {
        let mut registry = Registry::default();
        let replica = claimant();
        registry.order(replica.compute, START);
        registry.list(claimant(), true, START);
        assert_eq!(registry.successor(START), Some(replica.compute));
        assert_eq!(registry.successor(START.after(ORDER_KEPT_FOR)), None);
        registry.list(replica, true, START);
        assert_eq!(registry.successor(START), None);
    }
}
