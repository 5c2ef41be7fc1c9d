//! Makes a follower the primary.
//!
//! ```text
//!  source     drain ─▶ take at E ─▶ settle "follows" ─▶ release
//!  follower                                         └─▶ take ─▶ append up to E ─▶ copy slots ─▶ settle "primary" ─▶ release
//! ```
//! The source stops being the primary before the follower begins, so an interruption leaves at most one. Each step may be repeated. The tool
//! appends the last records itself, so it needs no relay.

use std::time::{Duration, Instant};

use quorum::follow::{LossBound, Taker, check_switchover, demoted, promoted};
use types::{Lineage, Lsn, Owner, Replication, SourceVolume};

use super::beside_log::{Changes, Copy, Original};
use super::bound::{load_bound, replace_bound};
use super::drain::Drain;
use super::hold::BACKLOG_BYTES;
use super::known::remember;
use super::rivals::is_role_settled;
use super::source_archive::append_archived;
use super::take_back::is_pending;
use super::{FollowedEvent, HeldVolume, LogFollower, RoleError};
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{Attachment, ClientConfig, TakeError, observe_volume, update_slots};

/// How long a promotion tries to fence the source, and then waits for each part of its log.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a promotion pauses between two attempts to fence the source.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A change of the primary.
pub struct Switchover<'a> {
    /// Both name their volume.
    pub follower: &'a ClientConfig,
    pub source: &'a ClientConfig,
    pub owner: Owner,
    /// Receives a line for each step.
    pub progress: &'a dyn Fn(&str),
}

/// A follower that has become the primary.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The end of the log that it has from its source.
    pub end: Lsn,
    /// Why the source was not fenced, or the end of its log is missing. `None` if nothing is lost.
    pub loss: Option<RoleError>,
    /// The replication slots that were dropped because of that.
    pub dropped_slots: Vec<String>,
    /// The bound on loss that a switchover has carried over. It names the old primary, so commits need that volume's relay.
    pub bound: Option<LossBound>,
}

/// A source that has named the follower as its successor.
struct Handover {
    /// With the end of its log.
    source: Attachment,
    changes: Changes,
    /// The bound on loss for the successor.
    bound: Option<LossBound>,
}

impl Switchover<'_> {
    /// Whether the configured volume is the primary. It first settles a change that was interrupted, which may undo it.
    ///
    /// # Errors
    /// Too few of its segments answer.
    pub async fn is_primary(config: &ClientConfig, owner: &Owner) -> Result<bool, RoleError> {
        let located = locate(config, None, None, WaitFor::Most).await?;
        if located.membership.source().is_some() {
            return Ok(false);
        }
        if is_role_settled(&located) {
            return Ok(true);
        }
        match HeldVolume::take(config, owner, Taker::Tool, false).await {
            Ok(held) => {
                let is_primary = held.attachment.membership.source().is_none();
                held.release().await;
                Ok(is_primary)
            }
            // That owner has settled the role.
            Err(RoleError::Take(TakeError::OwnerAlive { .. })) => {
                Ok(locate(config, None, None, WaitFor::Most)
                    .await?
                    .membership
                    .source()
                    .is_none())
            }
            Err(error) => Err(error),
        }
    }

    /// Ends the sessions of the source's writer, and exchanges the roles without loss. It starts no server.
    ///
    /// # Errors
    /// See [`RoleError`]. Both volumes may then be followers, until this is repeated.
    pub async fn run(&self) -> Result<Promotion, RoleError> {
        let (follower, source) = self.check().await?;
        if is_pending(&follower, &source) {
            let saved = load_bound(&follower, &self.follower.transport).await?;
            return self.take_back(saved.bound).await;
        }
        let mut drain = None;
        if source.membership.source().is_none() {
            (self.progress)("ending the sessions of the source's writer");
            drain = Some(Drain::run(&source, self.owner.compute, &self.source.transport).await?);
        }
        let demoted = self.demote(&follower).await;
        let withdrawing = async {
            if let Some(drain) = drain {
                drain.withdraw().await;
            }
        };
        let succeeding = async {
            let (held, handover) = demoted?;
            let timeout = self.source.transport.timeouts.stall;
            tokio::join!(self.succeed(handover, timeout), held.release()).0
        };
        tokio::join!(succeeding, withdrawing).0
    }

    /// Makes the follower the primary, even if the source does not answer. If it does, it is fenced, and nothing is lost.
    /// Otherwise the follower gets the rest of the source's archive.
    ///
    /// # Errors
    /// The follower cannot be taken, or its role cannot be saved.
    pub async fn promote(&self) -> Result<Promotion, RoleError> {
        self.promote_with(true).await
    }

    /// Like [`Switchover::promote`], with a choice about the archive.
    ///
    /// # Errors
    /// The same.
    #[doc(hidden)]
    pub async fn promote_with(&self, reads_archive: bool) -> Result<Promotion, RoleError> {
        let attempt = || async {
            let (follower, source) = self.check().await?;
            match is_pending(&follower, &source) {
                true => Ok(None),
                false => self.demote(&follower).await.map(Some),
            }
        };
        let mut problem = RoleError::SourceTimedOut(SOURCE_TIMEOUT);
        // A failover of the source or a rival makes an attempt fail quickly, which is no reason to lose commits.
        let fencing = async {
            loop {
                match attempt().await {
                    Ok(fenced) => return fenced,
                    Err(error) => problem = error,
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        let loss = match tokio::time::timeout(SOURCE_TIMEOUT, fencing).await {
            Ok(None) => return self.take_back(None).await,
            Ok(Some((held, handover))) => {
                // The old primary's region is in trouble, so commits must not wait for it.
                let handover = Handover {
                    bound: None,
                    ..handover
                };
                match tokio::join!(self.succeed(handover, SOURCE_TIMEOUT), held.release()).0 {
                    Err(loss @ RoleError::Log { .. }) => loss,
                    outcome => return outcome,
                }
            }
            Err(_) => problem,
        };
        (self.progress)("promoting the follower without the end of its source's log");
        let mut held = HeldVolume::take(self.follower, &self.owner, Taker::Relay, true).await?;
        if reads_archive {
            self.take_archived(&held).await?;
        }
        let (volume, end) = (held.attachment.volume, held.appender.appended_to());
        self.remember_source(&held, end).await;
        // Their readers may have seen commits that are lost.
        let mut dropped_slots = Vec::new();
        let drop_all =
            |slots: &mut quorum::slots::Slots| dropped_slots.extend(std::mem::take(slots).into_keys());
        update_slots(&held.attachment, 1, &self.follower.transport, drop_all).await?;
        replace_bound(&held, None).await?;
        let lineage = held.attachment.membership.lineage(volume);
        held.settle(promoted(&held.attachment, &lineage, end, true))
            .await?;
        held.release().await;
        Ok(Promotion {
            end,
            loss: Some(loss),
            dropped_slots,
            bound: None,
        })
    }

    async fn take_archived(&self, held: &HeldVolume) -> Result<(), RoleError> {
        let outcome = append_archived(held).await;
        let (before, end) = (held.attachment.vdl, held.appender.appended_to());
        if end > before {
            held.wait_durable(end).await?;
            (self.progress)(&format!(
                "took the log from {before} to {end} from the source's archive"
            ));
        }
        if let Err(problem) = outcome {
            (self.progress)(&format!(
                "warning: the source's archive may have more log: {problem}"
            ));
        }
        Ok(())
    }

    /// From now on, the former primary is missed until it follows this one. A failure must not hold up the change of roles.
    async fn remember_source(&self, held: &HeldVolume, end: Lsn) {
        let Some(source) = held.attachment.membership.source() else {
            return;
        };
        if let Err(error) = remember(self.follower, source.clone(), String::new(), end).await {
            (self.progress)(&format!(
                "warning: the new primary will not remember the former one: {error}"
            ));
        }
    }

    /// Refuses what is bound to fail, before anything is disturbed. Returns the follower and the source.
    async fn check(&self) -> Result<(Attachment, Attachment), RoleError> {
        let (follower, source) = tokio::join!(observe_volume(self.follower), observe_volume(self.source));
        let (follower, source) = (follower?, source?);
        Taker::Relay
            .check(&follower.membership)
            .map_err(TakeError::from)?;
        if !is_pending(&follower, &source) {
            check_switchover(&follower, &source)?;
        }
        Ok((follower, source))
    }

    async fn demote(&self, follower: &Attachment) -> Result<(HeldVolume, Handover), RoleError> {
        let mut held = HeldVolume::take(self.source, &self.owner, Taker::Tool, true).await?;
        if let Err(obstacle) = check_switchover(follower, &held.attachment) {
            held.release().await;
            return Err(obstacle.into());
        }
        let successor = SourceVolume {
            volume: follower.volume,
            nodes: self.follower.clone().with_members(&follower.membership).nodes,
        };
        let original = Original::connect(&held.attachment, &self.source.transport)?;
        let (nothing, role) = (Copy::default(), demoted(&held.attachment, successor));
        let taken = held.attachment.clone();
        let (changes, saved, settled) = tokio::join!(
            original.load(&nothing),
            load_bound(&taken, &self.source.transport),
            held.settle(role)
        );
        settled?;
        (self.progress)(&format!(
            "the source has stopped at {}, and is a follower now",
            held.attachment.vdl
        ));
        let handover = Handover {
            source: held.attachment.clone(),
            changes: changes?,
            bound: saved?.bound.map(|bound| LossBound {
                follower: taken.volume,
                ..bound
            }),
        };
        Ok((held, handover))
    }

    async fn succeed(&self, handover: Handover, timeout: Duration) -> Result<Promotion, RoleError> {
        let Handover {
            source,
            changes,
            bound,
        } = handover;
        let mut held = HeldVolume::take(self.follower, &self.owner, Taker::Relay, true).await?;
        let (lineage, end) = (source.membership.lineage(source.volume), source.vdl);
        let outcome = async {
            check_switchover(&held.attachment, &source)?;
            self.adopt(&mut held, &lineage).await?;
            self.append_rest(&held, end, timeout).await?;
            Copy::default()
                .save(changes, &held.attachment, &self.follower.transport)
                .await?;
            let (replaced, ()) = tokio::join!(replace_bound(&held, bound), self.remember_source(&held, end));
            replaced?;
            held.settle(promoted(&held.attachment, &lineage, end, false))
                .await
        };
        let outcome = outcome.await;
        held.release().await;
        outcome.map(|()| Promotion {
            end,
            loss: None,
            dropped_slots: Vec::new(),
            bound,
        })
    }

    async fn adopt(&self, held: &mut HeldVolume, lineage: &Lineage) -> Result<(), RoleError> {
        let known = held.attachment.membership.replication.clone();
        let known = known.ok_or(RoleError::Contested)?;
        held.settle(Replication {
            lineage: lineage.clone(),
            ..*known
        })
        .await
    }

    /// Makes the follower's log durable up to exactly `end`.
    async fn append_rest(&self, held: &HeldVolume, end: Lsn, timeout: Duration) -> Result<(), RoleError> {
        let appender = &held.appender;
        let mut stream = LogFollower::start(self.source.clone(), appender.appended_to());
        let (mut moved_at, mut problem) = (Instant::now(), "it does not answer".to_owned());
        while appender.appended_to() != end {
            let after = appender.appended_to();
            let event = tokio::time::timeout(timeout.saturating_sub(moved_at.elapsed()), stream.next()).await;
            match event.ok().filter(|_| after < end) {
                Some(FollowedEvent::Log(_, Some(batch))) if batch.end <= end => {
                    appender.append(batch);
                    held.wait_durable(Lsn(after.0.saturating_sub(BACKLOG_BYTES)))
                        .await?;
                    moved_at = Instant::now();
                }
                Some(FollowedEvent::Log(_, None)) => {}
                Some(FollowedEvent::Interrupted(why)) => problem = why,
                Some(FollowedEvent::Gap(problem)) => return Err(RoleError::Log { after, problem }),
                Some(FollowedEvent::Log(..)) => return Err(RoleError::Contested),
                None if after > end => return Err(RoleError::Contested),
                None => return Err(RoleError::Log { after, problem }),
            }
        }
        held.wait_durable(end).await
    }
}
