//! Replaces a fenced volume whose log has diverged by a clone of all of it, and a follower with its log up to the fork.
//!
//! The follower is begun only when the clone is complete, and the old volume is deleted only when both are.

use anyhow::{Context as _, Result, ensure};
use archive::{ArchiveError, Target, Timestamp};
use client::{
    ClientConfig, CloneError, CloneIdentity, LocatedVolume, NewClone, clone_volume_as, copy_quota,
    locate_volume, rename_volume,
};
use quorum::QuorumSet;
use quorum::fork::ForkError;
use types::{Lsn, Replication, VolumeName};

use super::lost_commits::LostCommits;
use super::new_volume::{NewVolume, has_log};
use super::{Fenced, Lost, Rejoined};
use crate::Context;
use crate::archive::restore::Request;
use crate::followed::Followed;
use crate::follower::seed::RestoredSeed;
use crate::follower::{delete_unhealed, label};

/// How much of the old name to keep in that of the clone, which has room for date and number then.
const NAME_CHARACTERS: usize = 42;

pub struct Replacement<'a> {
    pub context: Context<'a>,
    pub request: &'a super::Request,
    pub old: LocatedVolume,
    /// Names the old volume.
    pub config: ClientConfig,
    pub source: &'a Followed,
}

impl Replacement<'_> {
    /// Returns the successor and the clone, when both are complete.
    pub(super) async fn prepare(&self, fenced: Fenced) -> Result<(NewVolume, Lost)> {
        let successor = NewVolume::successor(&self.old, self.context, self.request)?;
        let clone = NewVolume::lost(self.old.volume, fenced.end, self.context, self.request)?;
        let name = self.keep_lost(&clone, fenced.end).await?;
        let commits = LostCommits::read(&self.config, fenced.fork..fenced.end).await;
        let commits = commits.inspect_err(|error| {
            self.context
                .warn(format!("could not count the lost commits: {error:#}"))
        });
        let lost = Lost {
            volume: clone.volume,
            name,
            fork_lsn: fenced.fork.to_string(),
            bytes: fenced.end.bytes_since(fenced.fork),
            commits: commits.ok(),
        };
        // This is said now, because a repeated command may no longer find the old log.
        let counted = lost.commits.as_ref().map(|commits| format!(": {commits}"));
        self.context.warn(format!(
            "the clone {} keeps the log after {}{}",
            lost.volume,
            fenced.fork,
            counted.unwrap_or_default()
        ));
        self.seed(&successor, fenced.fork).await?;
        ensure!(
            has_log(&locate_volume(&clone.config).await?, fenced.end),
            "too few segments of the clone {} have all of the log",
            clone.volume
        );
        Ok((successor, lost))
    }

    /// Deletes the rest of a volume that has a successor, and too few segments left to be taken.
    pub async fn finish_deletion(&self) -> Result<Option<Rejoined>> {
        let may_exist = |segment| {
            let address = self.old.membership.member(segment).map(|member| &member.address);
            let mut reports = self.old.reports.iter();
            self.old.status(segment).is_some()
                || !reports.any(|report| Some(&report.address) == address && report.outcome.is_ok())
        };
        if QuorumSet::of(&self.old.membership).is_write_quorum(may_exist) {
            return Ok(None);
        }
        let successor = NewVolume::successor(&self.old, self.context, self.request)?;
        match successor.find().await? {
            // It gets the name only when nothing but the deletion is left.
            Some(found) if found.name() == self.old.name() && has_log(&found, Lsn::INVALID) => {
                self.take_over(&successor, None).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Returns the name of the complete clone.
    async fn keep_lost(&self, clone: &NewVolume, end: Lsn) -> Result<Option<VolumeName>> {
        if let Some(found) = clone.find_complete(self.context, end).await? {
            return Ok(found.name().cloned());
        }
        let name = Some(self.lost_name().await?);
        let cloned = self.clone_as(clone, name.clone(), None, None).await?;
        ensure!(
            cloned == end,
            "the volume's log ends at {cloned}, but ended at {end} when it was fenced"
        );
        Ok(name)
    }

    async fn lost_name(&self) -> Result<VolumeName> {
        let (now, volumes) = (
            Timestamp::now().to_string(),
            Context {
                volume: None,
                ..self.context
            }
            .volumes()
            .await?,
        );
        let stem = String::from_iter(label(&self.old).chars().take(NAME_CHARACTERS));
        let first = format!("{stem}-lost-{}", now.split(' ').next().unwrap_or_default());
        let mut name: VolumeName = first.parse()?;
        for number in 2.. {
            if volumes.named(&name).0.is_empty() {
                break;
            }
            name = format!("{first}-{number}").parse()?;
        }
        Ok(name)
    }

    /// Returns the end of the clone's log.
    async fn clone_as(
        &self,
        new: &NewVolume,
        name: Option<VolumeName>,
        until: Option<Lsn>,
        replication: Option<Replication>,
    ) -> Result<Lsn, CloneError> {
        let clone = NewClone {
            volume: new.volume,
            name,
            until,
            token: new.config.transport.token.clone(),
        };
        let identity = CloneIdentity {
            system_identifier: new.system_identifier,
            replication,
        };
        Ok(clone_volume_as(&self.config, &clone, identity).await?.lsn)
    }

    /// Creates the successor, without a name.
    async fn seed(&self, successor: &NewVolume, fork: Lsn) -> Result<()> {
        let seed = RestoredSeed::open(self.context, self.source, None, Some(self.old.volume))?;
        if !seed.is_begun() {
            if successor
                .find_complete(self.context, Lsn::INVALID)
                .await?
                .is_some()
            {
                return Ok(());
            }
            let replication = self.source.replication_at(fork).await?;
            match self
                .clone_as(successor, None, Some(fork), Some(replication))
                .await
            {
                Err(CloneError::NoFork {
                    reason: ForkError::TooOld { .. },
                    ..
                }) => {
                    self.context.warn(format!(
                        "the nodes no longer keep the pages as of {fork}, so the follower is restored from their archive"
                    ));
                }
                cloned => return Ok(cloned.map(drop)?),
            }
        }
        self.restore(&seed, successor, fork).await.with_context(|| {
            format!(
                "could not restore the volume as of {fork}. If its archive does not reach there, delete volume {}, whose commits the clone has, and use quorumctl follower create",
                self.old.volume
            )
        })
    }

    async fn restore(&self, seed: &RestoredSeed<'_>, successor: &NewVolume, fork: Lsn) -> Result<()> {
        let token = successor
            .config
            .transport
            .token
            .as_ref()
            .map(|token| token.path().to_owned());
        let shares = Some(self.old.membership.share_count).filter(|count| !count.is_one());
        let restore_to = async |lsn| {
            let archive = self.request.archive.open(self.context).await?;
            let request = Request {
                target: Target::Lsn(lsn),
                new_token: token.clone(),
                shares,
                without_archive: true,
                is_temporary: false,
            };
            let new_volume = token.is_none().then_some(successor.volume.0);
            seed.restore(archive, &request, new_volume).await.map(drop)
        };
        let Err(error) = restore_to(fork).await else {
            return Ok(());
        };
        match error.downcast_ref() {
            // The relay gets the rest from the source.
            Some(ArchiveError::TooLate { lsn, .. }) if *lsn < fork => restore_to(*lsn).await,
            _ => Err(error),
        }
    }

    /// Gives the successor the quota and the name, and deletes the old volume.
    pub async fn take_over(&self, successor: &NewVolume, lost: Option<Lost>) -> Result<Rejoined> {
        let (located, source) = (
            locate_volume(&successor.config).await?,
            self.source.located.volume,
        );
        // One that an earlier command has completed may have changed its role since then.
        ensure!(
            lost.is_none()
                || located
                    .membership
                    .source()
                    .is_some_and(|own| own.volume == source),
            "volume {} was to replace this one, but does not follow the source: delete one of them",
            successor.volume
        );
        if lost.is_some() {
            copy_quota(&self.old, &successor.config).await?;
        }
        let name = self.old.name();
        if let Some(name) = name.filter(|name| located.name() != Some(name)) {
            rename_volume(&located, name, &successor.config.transport).await?;
        }
        let deleted = delete_unhealed(self.context, &self.config, self.old.volume).await?;
        Ok(Rejoined {
            volume: successor.volume,
            name: name.cloned(),
            source,
            replaced: Some(self.old.volume),
            remaining: deleted.remaining,
            lost,
        })
    }
}
