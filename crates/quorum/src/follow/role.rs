//! A volume's role is part of its membership. So every taker learns it, and only an epoch's holder changes it.
//!
//! A holder changes the role after its epoch has started, when the end of the log is durable, and appends nothing afterwards.
//! The change is *settled* when a write quorum has persisted it. Before that, the next takeover may or may not find it.

use types::{Epoch, Lsn, Membership, Replication, SourceVolume, VolumeId};

use crate::fork::is_clone;
use crate::writer::Attachment;

/// The purpose for which a volume is taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Taker {
    /// To append new records.
    Server,
    /// To append those of the source.
    Relay,
    /// To append nothing.
    Tool,
}

/// A volume whose role does not admit a taker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WrongRole {
    #[error("the volume follows volume {0}, so it can have only replicas")]
    Follows(VolumeId),
    #[error("the volume is a primary")]
    Primary,
}

impl Taker {
    /// Checks the highest membership that the promises report. Force makes no difference.
    ///
    /// # Errors
    /// The taker must not start an epoch.
    pub fn check(self, membership: &Membership) -> Result<(), WrongRole> {
        match (self, membership.source()) {
            (Taker::Server, Some(source)) => Err(WrongRole::Follows(source.volume)),
            (Taker::Relay, None) => Err(WrongRole::Primary),
            _ => Ok(()),
        }
    }
}

/// The role in one segment's membership. The greatest one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct KnownRole {
    pub rank: (Epoch, u64),
    pub source: Option<VolumeId>,
}

impl KnownRole {
    pub fn of(membership: &Membership) -> KnownRole {
        KnownRole {
            rank: membership.rank(),
            source: membership.source().map(|source| source.volume),
        }
    }
}

/// Whether `volume` was the last primary that it knows of, and has given that role up.
pub fn is_handed_over(volume: VolumeId, membership: &Membership) -> bool {
    membership.source().is_some() && membership.lineage(volume).primary() == volume
}

/// Whether `winner` is to stay the primary and `loser` to follow it, if both are primaries. That holds in one direction at most.
///
/// The winner has succeeded the loser. If neither has succeeded the other, it is the only one that was promoted with loss, which is
/// an operator's verdict on the other.
#[doc(hidden)]
pub fn supersedes(winner: &Replication, loser: &Replication) -> bool {
    let (own, theirs) = (
        winner.lineage.history().entries(),
        loser.lineage.history().entries(),
    );
    let is_forced = |role: &Replication| role.forced_at == Some(role.lineage.since());
    winner.source.is_none()
        && loser.source.is_none()
        && winner.lineage.common_end(&loser.lineage).is_valid()
        && !theirs.starts_with(own)
        && (own.starts_with(theirs) || (is_forced(winner) && !is_forced(loser)))
}

/// Why a follower cannot succeed its source without loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SwitchoverObstacle {
    #[error("its source is not the primary, but follows volume {0}")]
    SourceFollows(VolumeId),
    #[error("its log has diverged from its source's at {0}")]
    Diverged(Lsn),
}

/// Checks that `follower` may continue the log of `source`, which is the primary or has been handed over to it.
///
/// # Errors
/// See [`SwitchoverObstacle`].
pub fn check_switchover(follower: &Attachment, source: &Attachment) -> Result<(), SwitchoverObstacle> {
    if let Some(followed) = source.membership.source()
        && !(followed.volume == follower.volume && is_handed_over(source.volume, &source.membership))
    {
        return Err(SwitchoverObstacle::SourceFollows(followed.volume));
    }
    let (own, theirs) = (
        follower.membership.lineage(follower.volume),
        source.membership.lineage(source.volume),
    );
    // A follower that has been the primary since then must not take an old handover for a new one.
    match own
        .history()
        .entries()
        .iter()
        .all(|entry| theirs.history().entries().contains(entry))
        && follower.vdl <= own.common_end(&theirs)
    {
        true => Ok(()),
        false => Err(SwitchoverObstacle::Diverged(own.common_end(&theirs))),
    }
}

/// Returns the state in which the volume follows `source`. A primary thereby names its only successor.
pub fn demoted(held: &Attachment, source: SourceVolume) -> Replication {
    Replication {
        source: Some(source),
        ..current(held)
    }
}

/// Returns the state in which the volume is the primary from `end` on. `lineage` is its own, or its source's after a switchover.
pub fn promoted(held: &Attachment, lineage: &types::Lineage, end: Lsn, may_have_lost: bool) -> Replication {
    let current = current(held);
    Replication {
        source: None,
        lineage: lineage.continued_by(held.volume, end),
        forced_at: may_have_lost.then_some(end).or(current.forced_at),
        ..current
    }
}

fn current(held: &Attachment) -> Replication {
    match &held.membership.replication {
        Some(replication) => Replication::clone(replication),
        None => Replication {
            source: None,
            lineage: held.membership.lineage(held.volume),
            is_clone: is_clone(held.volume, &held.history),
            forced_at: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use types::Lineage;

    use super::*;

    #[test]
    fn of_two_primaries_the_successor_or_the_only_forced_one_stays() {
        let primary = |lineage: &Lineage, is_forced: bool| Replication {
            source: None,
            lineage: lineage.clone(),
            is_clone: false,
            forced_at: is_forced.then(|| lineage.since()),
        };
        let verdicts =
            |one: Replication, other: Replication| (supersedes(&one, &other), supersedes(&other, &one));
        let east = Lineage::first(VolumeId::random());
        let west = east.continued_by(VolumeId::random(), Lsn(100));
        let east_again = east.continued_by(east.primary(), Lsn(100));
        let unrelated = Lineage::first(VolumeId::random()).continued_by(VolumeId::random(), Lsn(8));
        assert_eq!(
            verdicts(primary(&west, true), primary(&east, false)),
            (true, false)
        );
        assert_eq!(
            verdicts(primary(&east_again, true), primary(&west, false)),
            (true, false)
        );
        assert_eq!(
            verdicts(primary(&east_again, true), primary(&west, true)),
            (false, false)
        );
        assert_eq!(
            verdicts(primary(&unrelated, true), primary(&east, false)),
            (false, false)
        );
    }
}
