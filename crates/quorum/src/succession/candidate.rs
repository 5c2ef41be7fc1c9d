//! A replica's decision whether to become the writer.
//!
//! Taking the volume ends the replica's sessions, so only one replica should try. It first announces a claim, and goes on
//! when a write quorum lists this claim and no other. Two write quorums have a segment in common, which has received one of
//! two claims first. So at most one of two replicas goes on.

use std::time::Duration;

use types::{ComputeId, Epoch};

use super::outlooks::Witness;
use super::{Claim, Outlooks, ServerReport};
use crate::Monotonic;

/// How long to wait for each replica of a higher rank. It may be dead, or cut off from most nodes.
const TURN: Duration = Duration::from_millis(400);
/// How long a segment must have answered before its expired lease counts. After an outage of nodes or network, the writer
/// gets this time to renew it.
const SETTLING: Duration = Duration::from_secs(2);
/// How long to wait for a writer that has stopped cleanly, because it may be restarting.
const RESTART_GRACE: Duration = Duration::from_secs(5);
/// How long to try to carry out an order.
const ORDER_PATIENCE: Duration = Duration::from_secs(10);

/// The next step of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Stay a replica, and announce no claim.
    Follow,
    /// Announce this claim.
    Claim(Claim),
    /// Restart as the writer.
    Take(Claim),
}

/// A replica's part in succession, from one attach to the next.
#[derive(Clone, Debug)]
pub struct Candidate {
    compute: ComputeId,
    expects_writer: bool,
    vacant_since: Option<Monotonic>,
    /// The latest epoch if its owner has stopped cleanly, and when this replica first heard of that.
    stopped: Option<(Epoch, Monotonic)>,
    ordered_until: Option<Monotonic>,
    claimed_since: Option<Monotonic>,
}

impl Candidate {
    /// `expects_writer` tells whether an earlier run of this replica has already found that the volume should have a writer.
    pub fn new(compute: ComputeId, expects_writer: bool) -> Candidate {
        Candidate {
            compute,
            expects_writer,
            vacant_since: None,
            stopped: None,
            ordered_until: None,
            claimed_since: None,
        }
    }

    /// Orders this replica to become the writer, whatever its priority.
    pub fn order(&mut self, now: Monotonic) {
        self.ordered_until = Some(now.after(ORDER_PATIENCE));
    }

    /// Whether the last writer has stopped cleanly.
    pub fn is_writer_stopped(&self) -> bool {
        self.stopped.is_some()
    }

    /// Decides what to do. Must be called after each answer, and several times a second.
    pub fn decide(&mut self, outlooks: &Outlooks, now: Monotonic) -> Decision {
        self.observe(outlooks, now);
        let Some(claim) = self.claim(outlooks, now) else {
            self.claimed_since = None;
            return Decision::Follow;
        };
        let claimed_since = *self.claimed_since.get_or_insert(now);
        let is_unopposed = |witness: &Witness| {
            let claimants = witness.outlook.reports().filter(|server| server.claim.is_some());
            witness.asked_at >= claimed_since
                && witness.outlook.lease_remaining.is_zero()
                && claimants.map(|server| server.compute).eq([self.compute])
        };
        match outlooks.is_write_quorum(now, is_unopposed) {
            true => Decision::Take(claim),
            false => Decision::Claim(claim),
        }
    }

    fn observe(&mut self, outlooks: &Outlooks, now: Monotonic) {
        self.expects_writer |=
            outlooks.is_write_quorum(now, |witness| !witness.outlook.lease_remaining.is_zero());
        let is_vacant = outlooks.is_write_quorum(now, |witness| {
            witness.outlook.lease_remaining.is_zero()
                && witness.in_contact_since.until(witness.asked_at) >= SETTLING
        });
        self.vacant_since = is_vacant.then(|| self.vacant_since.unwrap_or(now));
        // A segment may have missed the stop, or the start after it.
        let owners = outlooks
            .fresh(now)
            .map(|witness| (witness.outlook.promised, witness.outlook.is_owner_stopped));
        if let Some((epoch, is_stopped)) = owners.max() {
            let known = self.stopped.filter(|(stopped, _)| *stopped == epoch);
            self.stopped = is_stopped.then(|| known.unwrap_or((epoch, now)));
        }
        // A single segment may have received an order that was given up long ago.
        if outlooks.is_read_quorum(now, |witness| witness.outlook.successor == Some(self.compute)) {
            self.order(now);
        }
        self.ordered_until.take_if(|end| *end <= now);
    }

    /// Returns the claim to announce.
    fn claim(&mut self, outlooks: &Outlooks, now: Monotonic) -> Option<Claim> {
        if outlooks.source(now).is_some() {
            return None;
        }
        let claim = match self.ordered_until {
            Some(_) => Claim::Planned,
            None if self.is_turn(outlooks, now) => Claim::Unplanned,
            None => return None,
        };
        // Of two claims that cross, the lower one is withdrawn. The order does not depend on read points, which move.
        let has_begun = self.claimed_since.is_some() || claim == Claim::Planned;
        let prevails = |rival: &ServerReport| match rival.claim {
            Some(theirs) if rival.compute != self.compute => {
                !has_begun || (theirs, rival.compute) > (claim, self.compute)
            }
            _ => false,
        };
        if outlooks.is_write_quorum(now, |witness| !witness.outlook.reports().any(prevails)) {
            return Some(claim);
        }
        if outlooks.has_quorum(now) {
            // Otherwise the winner would have to hand the volume over again.
            self.ordered_until = None;
        }
        None
    }

    /// Whether the volume has been without a writer for so long that this replica should take it.
    fn is_turn(&self, outlooks: &Outlooks, now: Monotonic) -> bool {
        let Some(vacant_since) = self.vacant_since else {
            return false;
        };
        let servers = outlooks.servers(now);
        // The priority counts as the segments list it: it is 0 if the replica may not write.
        let own = servers.iter().find(|server| server.compute == self.compute);
        let Some(own) = own.filter(|own| own.priority > 0) else {
            return false;
        };
        let first_turn = match self.stopped {
            None => vacant_since,
            // The grace runs during the settling. Otherwise a break in contact would cost a replica its turn seconds later.
            Some((_, heard_at)) if self.expects_writer => vacant_since.max(heard_at.after(RESTART_GRACE)),
            // This replica was started to read a volume whose writer is stopped on purpose.
            Some(_) => return false,
        };
        let higher = servers
            .iter()
            .filter(|server| server.is_replica() && server.rank() > own.rank());
        now >= first_turn.after(higher.map(|_| TURN).sum())
    }
}
