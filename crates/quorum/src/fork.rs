//! The fork of a volume's log, at which a clone begins.
//!
//! ```text
//!  original   |-- epoch 1 --|---- epoch 2 ------------------>
//!  clone      |-- epoch 1 --|---- epoch 2 --|-- epoch 3' -->      3' is the fork's epoch, which writes nothing
//! ```
//! Each member of the original makes an [`Offer`], at a moment of its own and without freezing its log. The log is chosen as
//! in a takeover. It contains everything that was acknowledged before the first offer: a write quorum has that, no Start
//! cuts it, and a write quorum has made offers. The clone's segments begin as segments that have accepted a Start.

use std::cmp::Reverse;

use types::{
    Base, Epoch, History, HistoryEntry, Lsn, Membership, NodeName, SegmentId, SegmentMember, Share, VolumeId,
    Way,
};

use crate::segment::{Assignment, CompleteBase, Granted, SegmentMeta, StartTarget};
use crate::shares::{SAFE_ZONES, best_of_each_zone};
use crate::writer::{ChooseError, ChosenLog, choose_log};
use crate::{QuorumSet, write_quorum};

/// How much log a member may lack. All segments of the clone begin with the log that one of them lacks.
const MAX_LAG_BYTES: u64 = 1 << 30;

/// A member's offer to become a segment of a clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    pub original: SegmentId,
    /// The name of the new segment, drawn by its node.
    pub segment: SegmentId,
    /// The original's log after its pages were linked. Its VDL is at most its SCL.
    pub log: Granted,
    /// The position of the linked pages. If all pages are too new, that of the oldest ones. `None` without pages.
    pub pages_at: Option<Lsn>,
    /// The end of the last record at or below the requested LSN, or the SCL if none was requested.
    pub end: Lsn,
}

impl Offer {
    /// Returns the LSN up to which this member has the log of `history`.
    pub fn reach(&self, history: &History) -> Lsn {
        self.log.scl.min(self.log.history.common_end(history))
    }

    fn has_pages_for(&self, lsn: Lsn) -> bool {
        self.pages_at.is_some_and(|at| at <= lsn)
    }
}

/// The beginning of a clone, which is the same for all of its segments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fork {
    /// Ends with the fork's epoch.
    pub history: History,
    pub membership: Membership,
    /// The end of the shortest log among the members.
    pub shortest_log: Lsn,
}

/// The reason why the offers do not make a clone. More offers may.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ForkError {
    #[error("a clone needs four of the volume's six segments, with their pages and a recent log")]
    NoQuorum,
    #[error("a clone needs the pages of share {0} in two zones, with a recent log")]
    TooFewHolders(Share),
    #[error("the volume has no content yet")]
    Empty,
    #[error("{until} is no longer kept: the oldest possible LSN is {oldest}")]
    TooOld { until: Lsn, oldest: Lsn },
    #[error("{until} has not been reached: the volume ends at {end}")]
    TooNew { until: Lsn, end: Lsn },
    #[error(transparent)]
    Contradiction(#[from] ChooseError),
}

/// Whether the volume with this history began as a clone, or was restored. The writer of a fork's epoch is the clone's UUID.
/// A shortened history keeps such an epoch.
pub fn is_clone(volume: VolumeId, history: &History) -> bool {
    history
        .entries()
        .iter()
        .any(|entry| entry.epoch.writer == volume.0)
}

impl Fork {
    /// Chooses the log and the members of `clone`. `membership` is the original's, and no offer has a higher one. A member
    /// that cannot take part is named by `absent`: no such segment exists, so healing replaces it.
    ///
    /// # Errors
    /// See [`ForkError`].
    pub fn choose(
        clone: VolumeId,
        membership: &Membership,
        offers: &[Offer],
        until: Option<Lsn>,
        mut absent: impl FnMut() -> SegmentId,
    ) -> Result<Fork, ForkError> {
        let offer_of = |segment| offers.iter().find(|offer| offer.original == segment);
        if !QuorumSet::of(membership).is_write_quorum(|segment| offer_of(segment).is_some()) {
            return Err(ForkError::NoQuorum);
        }
        // Page members take part, because their pages may be ahead of the voters' offers.
        let logs = offers.iter().map(|offer| (offer.original, &offer.log));
        let log = choose_log(logs)?.ok_or(ForkError::Empty)?;
        let sets = [Way::Joins, Way::Leaves].map(|other| {
            let mut set = membership.clone();
            set.members.retain(|member| member.way != other);
            let offers = set
                .all_members()
                .filter_map(|member| offer_of(member.segment))
                .collect();
            Seats { set, offers }
        });
        let lsn = match until {
            Some(until) => round_down(until, &log, &sets, offers)?,
            None => log.start_lsn,
        };
        let history = forked(&log.history, lsn, clone);
        // Without pages, a member's log may begin after an earlier LSN.
        let can_take_part = |offer: &Offer| {
            offer.log.base == Some(log.base)
                && offer.reach(&history).is_valid()
                && lsn.bytes_since(offer.reach(&history)) <= MAX_LAG_BYTES
                && (offer.has_pages_for(lsn) || (offer.pages_at.is_none() && until.is_none()))
        };
        let sets = sets.map(|seats| seats.only(can_take_part));
        let seats = sets
            .iter()
            .filter(|seats| seats.oldest_pages().is_ok())
            .filter(|seats| seats.offers().any(|offer| offer.reach(&history) == lsn))
            .max_by_key(|seats| seats.offers().filter(|offer| offer.has_pages_for(lsn)).count())
            .ok_or_else(|| sets[0].oldest_pages().err().unwrap_or(ForkError::NoQuorum))?;
        let mut membership = Membership {
            page_members: seats.set.page_members.clone(),
            share_count: seats.set.share_count,
            ..Membership::first(seats.set.members.clone())
        };
        for member in &mut membership.members {
            member.way = Way::Stays;
        }
        for member in membership.all_members_mut() {
            let offer = seats.offer_of(member.segment);
            member.segment = offer.map_or_else(&mut absent, |offer| offer.segment);
        }
        Ok(Fork {
            membership,
            shortest_log: seats
                .offers()
                .map(|offer| offer.reach(&history))
                .fold(lsn, Lsn::min),
            history,
        })
    }

    /// Returns the end of the last record that the clone has from its original.
    pub fn lsn(&self) -> Lsn {
        self.history.last().map_or(Lsn::INVALID, |last| last.start_lsn)
    }

    /// Returns the first metadata of the offered segment, which has neither owner nor holder. `None` if the offer does not
    /// fit this fork.
    pub fn meta(&self, offer: &Offer, node: NodeName, assignment: Assignment) -> Option<SegmentMeta> {
        let (last, inherited) = self.history.entries().split_last()?;
        let scl = offer.reach(&self.history);
        let fits = last.epoch.writer == assignment.volume.0
            && self.membership.member(offer.segment).is_some_and(|new| {
                let original = offer.log.membership.member(offer.original);
                original.is_none_or(|original| original.share.covers(new.share))
            })
            && (offer.log.base?.lsn..=last.start_lsn).contains(&scl)
            && offer.pages_at.is_none_or(|at| at <= scl);
        let mut facts = offer.log.facts?;
        facts.system_identifier = assignment.system_identifier;
        let meta = SegmentMeta {
            assignment: Some(assignment),
            promised: last.epoch,
            history: self
                .history
                .prefix(inherited.partition_point(|entry| entry.start_lsn <= scl)),
            starting: Some(StartTarget {
                history: self.history.clone(),
            }),
            base: Some(CompleteBase {
                base: offer.log.base?,
                facts,
            }),
            scl,
            // If the clone is never completed, a takeover fails instead of choosing a shorter log.
            vdl: last.start_lsn,
            ..SegmentMeta::formatted(node, offer.segment)
        };
        fits.then_some(meta)
    }
}

/// One set of the original's voters and its page members, with their offers.
struct Seats<'a> {
    set: Membership,
    offers: Vec<&'a Offer>,
}

impl Seats<'_> {
    fn offers(&self) -> impl Iterator<Item = &Offer> {
        self.offers.iter().copied()
    }

    fn offer_of(&self, original: SegmentId) -> Option<&Offer> {
        self.offers().find(|offer| offer.original == original)
    }

    fn only(mut self, is_kept: impl Fn(&Offer) -> bool) -> Self {
        self.offers.retain(|offer| is_kept(offer));
        self
    }

    /// Returns the lowest LSN for which a write quorum has pages, and two zones have those of each share.
    fn oldest_pages(&self) -> Result<Lsn, ForkError> {
        let pages_at = |member: &SegmentMember| self.offer_of(member.segment)?.pages_at;
        let mut positions: Vec<Lsn> = self.set.members.iter().filter_map(pages_at).collect();
        positions.sort_unstable();
        let of_voters = positions.get(write_quorum(self.set.members.len()) - 1);
        let mut oldest = *of_voters.ok_or(ForkError::NoQuorum)?;
        for share in self.set.shares().into_iter().filter(|share| !share.is_whole()) {
            let of_zones = best_of_each_zone(&self.set, share, |member| pages_at(member).map(Reverse));
            let Reverse(at) = of_zones
                .get(SAFE_ZONES - 1)
                .ok_or(ForkError::TooFewHolders(share))?;
            oldest = oldest.max(*at);
        }
        Ok(oldest)
    }
}

/// Returns the end of the chosen log's last record at or below `until`.
fn round_down(
    until: Lsn,
    log: &ChosenLog,
    sets: &[Seats<'_>; 2],
    offers: &[Offer],
) -> Result<Lsn, ForkError> {
    let oldest = match sets.each_ref().map(Seats::oldest_pages) {
        [Ok(old), Ok(new)] => old.min(new),
        [old, new] => old.or(new)?,
    };
    if until < oldest {
        return Err(ForkError::TooOld { until, oldest });
    }
    if until > log.start_lsn {
        return Err(ForkError::TooNew {
            until,
            end: log.start_lsn,
        });
    }
    let witness = offers
        .iter()
        .find(|offer| offer.has_pages_for(until) && offer.reach(&log.history) >= until);
    witness.map(|offer| offer.end).ok_or(ForkError::NoQuorum)
}

/// Returns the history of archived WAL, and its only epoch. All of that WAL is durable, so its real epochs no longer matter.
pub fn archived_history(original: VolumeId, base: Base) -> (Epoch, History) {
    let epoch = Epoch {
        number: 1,
        writer: original.0,
    };
    (
        epoch,
        History::new(vec![HistoryEntry {
            epoch,
            start_lsn: base.lsn,
        }])
        .expect("one entry is a history"),
    )
}

/// Returns the first metadata of a restored segment whose log ends at `end`. It is a clone of the archived volume.
pub fn restored_meta(
    formatted: SegmentMeta,
    assignment: Assignment,
    original: VolumeId,
    mut base: CompleteBase,
    end: Lsn,
) -> SegmentMeta {
    let (_, history) = archived_history(original, base.base);
    let target = StartTarget {
        history: forked(&history, end, assignment.volume),
    };
    base.facts.system_identifier = assignment.system_identifier;
    SegmentMeta {
        assignment: Some(assignment),
        promised: target.epoch(),
        history,
        starting: Some(target),
        base: Some(base),
        scl: end,
        vdl: end,
        ..formatted
    }
}

/// Returns `original` up to `lsn`, followed by the fork's epoch.
fn forked(original: &History, lsn: Lsn, clone: VolumeId) -> History {
    let mut history = original.prefix(original.entries().partition_point(|entry| entry.start_lsn <= lsn));
    let epoch = Epoch {
        number: original.last().map_or(0, |last| last.epoch.number) + 1,
        writer: clone.0,
    };
    history
        .push(HistoryEntry {
            epoch,
            start_lsn: lsn,
        })
        .expect("a higher epoch after the last start");
    history
}
