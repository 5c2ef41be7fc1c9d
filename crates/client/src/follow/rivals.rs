//! Leaves one primary when two regions reach each other again after a promotion.

use std::time::Duration;

use quorum::QuorumSet;
use quorum::follow::{Taker, demoted, supersedes};
use types::{Membership, Owner, Replication, SourceVolume, VolumeId};

use super::{HeldVolume, RoleError};
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{ClientConfig, LocatedVolume};

/// Two primaries of one database, of which one has superseded the other.
#[doc(hidden)]
pub struct Rivalry {
    winner: SourceVolume,
    winners_role: Replication,
    loser: ClientConfig,
}

/// The outcome of [`Rivalry::find`].
#[doc(hidden)]
pub enum Standing {
    /// The other volume is silent, is a follower, or has an equal claim.
    Unchallenged,
    /// The other volume is a primary, and this one is not known to be.
    Yielded,
    Contested(Box<Rivalry>),
}

impl Rivalry {
    /// Compares two volumes. Waits at most `timeout` for `other`, and asks `own` only if that is a primary.
    pub async fn find(own: &ClientConfig, other: &ClientConfig, timeout: Duration) -> Standing {
        let ask_other = || async {
            tokio::time::timeout(timeout, settled_primary(other))
                .await
                .ok()
                .flatten()
        };
        let Some(theirs) = ask_other().await else {
            return Standing::Unchallenged;
        };
        let Some(ours) = settled_primary(own).await else {
            return Standing::Yielded;
        };
        let role = |located: &LocatedVolume| role_of(located.volume, &located.membership);
        // The loser is asked after the winner. Otherwise a switchover in between would look like a rivalry.
        let (winner, config, loser) = if supersedes(&role(&theirs), &role(&ours)) {
            (theirs, other, own)
        } else if ask_other()
            .await
            .is_some_and(|theirs| supersedes(&role(&ours), &role(&theirs)))
        {
            (ours, own, other)
        } else {
            return Standing::Unchallenged;
        };
        Standing::Contested(Box::new(Rivalry {
            winners_role: role(&winner),
            winner: SourceVolume {
                volume: winner.volume,
                nodes: config.clone().with_members(&winner.membership).nodes,
            },
            loser: loser.clone(),
        }))
    }

    pub fn winner(&self) -> VolumeId {
        self.winner.volume
    }

    /// Fences the loser's writer, and makes its volume follow the winner. Its log stays as it is.
    ///
    /// # Errors
    /// The loser cannot be taken, or its role cannot be saved.
    pub async fn settle(self, owner: &Owner) -> Result<(), RoleError> {
        let mut held = HeldVolume::take(&self.loser, owner, Taker::Tool, true).await?;
        let role = role_of(held.attachment.volume, &held.attachment.membership);
        let settled = match supersedes(&self.winners_role, &role) {
            true => held.settle(demoted(&held.attachment, self.winner)).await,
            false => Ok(()),
        };
        held.release().await;
        settled
    }
}

fn role_of(volume: VolumeId, membership: &Membership) -> Replication {
    membership.replication.as_deref().cloned().unwrap_or(Replication {
        source: None,
        lineage: membership.lineage(volume),
        is_clone: false,
        forced_at: None,
    })
}

async fn settled_primary(config: &ClientConfig) -> Option<LocatedVolume> {
    let located = locate(config, None, None, WaitFor::Most).await.ok()?;
    (located.membership.source().is_none() && is_role_settled(&located)).then_some(located)
}

/// Whether a write quorum has persisted the role in the highest membership.
pub(super) fn is_role_settled(located: &LocatedVolume) -> bool {
    QuorumSet::of(&located.membership).is_write_quorum(|segment| {
        let known = located
            .status(segment)
            .and_then(|status| status.membership.as_ref());
        known.is_some_and(|known| known.replication == located.membership.replication)
    })
}
