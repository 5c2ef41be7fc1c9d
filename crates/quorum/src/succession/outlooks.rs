//! The segments' answers to a server's announcements.

use std::collections::BTreeMap;
use std::time::Duration;

use types::{ComputeId, Epoch, Lsn, SegmentId, VolumeId};

use super::{Claim, Listing, ServerReport};
use crate::follow::{FollowerListing, KnownRole};
use crate::{Monotonic, QuorumSet};

/// How long to rely on an answer, from the moment of its question. A server that was suspended so relies on none of those
/// that it finds when it wakes.
const FRESH_FOR: Duration = Duration::from_millis(1200);
/// The part of a lease on which a writer does not rely, because a node's clock may run faster than its own.
const DRIFT_DIVISOR: u32 = 20;

/// One segment's view of the volume's servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outlook {
    pub promised: Epoch,
    /// The rest of the lease that the promised epoch's owner has. That owner itself gets only the part that a restart of the
    /// node cannot shorten.
    pub lease_remaining: Duration,
    /// Whether that owner has stopped cleanly.
    pub is_owner_stopped: bool,
    pub vdl: Lsn,
    pub servers: Vec<Listing>,
    /// The replica that an operator has ordered to become the writer.
    pub successor: Option<ComputeId>,
    pub role: KnownRole,
    /// The reports on the volume's followers, and on itself if it is one.
    pub followers: Vec<FollowerListing>,
}

impl Outlook {
    pub(super) fn reports(&self) -> impl Iterator<Item = &ServerReport> {
        self.servers.iter().map(|listing| &listing.report)
    }
}

/// A segment's last answer.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    pub outlook: Outlook,
    pub asked_at: Monotonic,
    /// Since when there has been a fresh answer without a break.
    pub in_contact_since: Monotonic,
}

impl Witness {
    fn is_fresh(&self, now: Monotonic) -> bool {
        self.asked_at.until(now) < FRESH_FOR
    }
}

/// The last answer of each segment.
#[derive(Clone, Debug)]
pub struct Outlooks {
    quorum: QuorumSet,
    witnesses: BTreeMap<SegmentId, Witness>,
}

impl Outlooks {
    pub fn new(quorum: QuorumSet) -> Outlooks {
        Outlooks {
            quorum,
            witnesses: BTreeMap::new(),
        }
    }

    /// Continues with another membership. The answers of members that stay still count.
    pub fn set_quorum(&mut self, quorum: QuorumSet) {
        self.witnesses.retain(|&segment, _| quorum.contains(segment));
        self.quorum = quorum;
    }

    /// Records a segment's answer to a request that was sent at `asked_at`.
    pub fn record(&mut self, segment: SegmentId, outlook: Outlook, asked_at: Monotonic, now: Monotonic) {
        let previous = self
            .witnesses
            .get(&segment)
            .filter(|witness| witness.is_fresh(now));
        let witness = Witness {
            outlook,
            asked_at,
            in_contact_since: previous.map_or(now, |witness| witness.in_contact_since),
        };
        self.witnesses.insert(segment, witness);
    }

    /// Whether a write quorum has answered recently.
    pub fn has_quorum(&self, now: Monotonic) -> bool {
        self.is_write_quorum(now, |_| true)
    }

    /// Returns the newest report of each server, ordered by name. Only the writer of the latest epoch is among them.
    pub fn servers(&self, now: Monotonic) -> Vec<ServerReport> {
        let mut listed: Vec<(Duration, &ServerReport)> = Vec::new();
        for witness in self.fresh(now) {
            let delay = witness.asked_at.until(now);
            let listings = witness.outlook.servers.iter();
            listed.extend(listings.map(|listing| (listing.age.saturating_add(delay), &listing.report)));
        }
        listed.sort_by_key(|(age, report)| (report.compute, *age));
        listed.dedup_by_key(|(_, report)| report.compute);
        let mut servers: Vec<ServerReport> = listed.into_iter().map(|(_, report)| report.clone()).collect();
        let writers = servers.iter().filter(|server| !server.is_replica());
        let latest = writers.map(|writer| writer.epoch).max();
        servers.retain(|server| server.is_replica() || Some(server.epoch) == latest);
        servers.sort_by(|one, other| one.name.cmp(&other.name));
        servers
    }

    /// Returns the volume that this one follows, according to the highest membership among the recent answers.
    pub fn source(&self, now: Monotonic) -> Option<VolumeId> {
        self.fresh(now).map(|witness| witness.outlook.role).max()?.source
    }

    /// Returns the newest report on each follower, which includes this volume if it is or was one.
    pub fn followers(&self, now: Monotonic) -> Vec<FollowerListing> {
        FollowerListing::newest(self.fresh(now).flat_map(|witness| &witness.outlook.followers))
    }

    /// Whether a write quorum has reported, in answers to requests since `since`, that no lease is running.
    pub fn is_vacant(&self, since: Monotonic, now: Monotonic) -> bool {
        self.is_write_quorum(now, |witness| {
            witness.asked_at >= since && witness.outlook.lease_remaining.is_zero()
        })
    }

    /// Returns the highest VDL that a segment has reported recently.
    pub fn vdl(&self, now: Monotonic) -> Lsn {
        let reported = self.fresh(now).map(|witness| witness.outlook.vdl);
        reported.max().unwrap_or(Lsn::INVALID)
    }

    /// Returns the time until which a write quorum has confirmed the lease of `epoch`. Until then, no other server gets the
    /// volume without force. `None` if too few segments have confirmed it.
    pub fn lease_end(&self, epoch: Epoch) -> Option<Monotonic> {
        let end_at = |segment| {
            let Witness {
                outlook, asked_at, ..
            } = self.witnesses.get(&segment)?;
            let reliable = outlook.lease_remaining - outlook.lease_remaining / DRIFT_DIVISOR;
            (outlook.promised == epoch).then(|| asked_at.after(reliable))
        };
        let ends = self.witnesses.keys().copied().filter_map(end_at);
        ends.filter(|end| {
            self.quorum
                .is_write_quorum(|segment| end_at(segment) >= Some(*end))
        })
        .max()
    }

    /// Returns the replica to which `writer` is to hand the volume over. A write quorum has just received its planned claim,
    /// so it is alive, and able to take the volume.
    pub fn planned_successor(&self, writer: ComputeId, now: Monotonic) -> Option<ServerReport> {
        let has_claimed = |server: &ServerReport| {
            self.is_write_quorum(now, |witness| {
                witness.outlook.servers.iter().any(|Listing { report, age }| {
                    report.compute == server.compute
                        && report.claim == Some(Claim::Planned)
                        && *age < FRESH_FOR
                })
            })
        };
        let mut servers = self.servers(now).into_iter();
        servers.find(|server| server.compute != writer && has_claimed(server))
    }

    pub(super) fn is_write_quorum(&self, now: Monotonic, agrees: impl Fn(&Witness) -> bool) -> bool {
        self.quorum
            .is_write_quorum(|segment| self.fresh_of(segment, now).is_some_and(&agrees))
    }

    pub(super) fn is_read_quorum(&self, now: Monotonic, agrees: impl Fn(&Witness) -> bool) -> bool {
        self.quorum
            .is_read_quorum(|segment| self.fresh_of(segment, now).is_some_and(&agrees))
    }

    fn fresh_of(&self, segment: SegmentId, now: Monotonic) -> Option<&Witness> {
        self.witnesses
            .get(&segment)
            .filter(|witness| witness.is_fresh(now))
    }

    pub(super) fn fresh(&self, now: Monotonic) -> impl Iterator<Item = &Witness> {
        self.witnesses
            .values()
            .filter(move |witness| witness.is_fresh(now))
    }
}
