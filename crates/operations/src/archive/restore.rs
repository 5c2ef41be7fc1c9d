//! Restores a volume from an archive.
//!
//! ```text
//! check the archive ─▶ choose the nodes ─▶ they fetch pages and log ─▶ they become members, and index the log
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use archive::{RestorePlan, Target, VolumeArchive};
use client::{
    ClientConfig, Restore, RestoreRequest, RestoreStep, ShareSource, Transport, VolumeList,
    choose_restore_membership, new_system_identifier, probe,
};
use serde::Serialize;
use token::TokenFile;
use types::{Lsn, Membership, NodeName, ShareCount, VolumeId, VolumeName};

use super::journal::{Choices, DrillNote, Journal};
use super::plan::plan;
use super::progress::Progress;
use crate::Context;
use crate::followed::Followed;
use crate::text::bytes;
use crate::volume_tokens;

const NEEDS_NEW_TOKEN: &str = "the new volume needs a token of its own: create one with `quorumctl pki token --name NAME`, and pass it with --new-token";

#[derive(Debug)]
pub struct Request {
    pub target: Target,
    /// The token of the new volume. Without it, one is issued beside the caller's.
    pub new_token: Option<PathBuf>,
    /// Without it, the volume gets as many as the archive had at the target.
    pub shares: Option<ShareCount>,
    /// Accept `shares` on nodes that keep no archive.
    pub without_archive: bool,
    /// Whether the new volume is short-lived, and so gets no archive.
    pub is_temporary: bool,
}

impl Request {
    /// Removes the token of a volume that is gone, unless it is the user's own.
    fn remove_issued(&self, token: Option<&PathBuf>) {
        if let (Some(issued), None) = (token, &self.new_token) {
            drop(fs::remove_file(issued));
        }
    }
}

/// A volume that servers can attach to.
#[derive(Serialize)]
pub struct Restored {
    pub volume: VolumeId,
    name: Option<VolumeName>,
    pub original: VolumeId,
    pub lsn: Lsn,
    /// No transaction in it has ended later.
    pub time: String,
    system_identifier: u64,
    pub token: Option<PathBuf>,
    pub missing_nodes: Vec<NodeName>,
    pub shares: ShareCount,
    snapshot_bytes: u64,
    wal_bytes: u64,
    pub seconds: f64,
}

pub struct Restoring<'a> {
    pub context: Context<'a>,
    pub request: &'a Request,
    pub archive: VolumeArchive,
    pub name: Option<VolumeName>,
    pub new_volume: Option<uuid::Uuid>,
    pub drill: Option<DrillNote>,
    /// The source of the new volume, if that is to be a follower.
    pub follows: Option<&'a Followed>,
}

/// A token for the original that was issued for this command, and is removed with it.
pub struct IssuedToken(TokenFile);

impl Drop for IssuedToken {
    fn drop(&mut self) {
        drop(fs::remove_file(self.0.path()));
    }
}

impl Restoring<'_> {
    /// Locks the journal that the same command has had before.
    pub fn journal(&self) -> Result<Journal> {
        let command = (
            self.context.config()?.nodes,
            self.archive.url(),
            self.archive.identity.volume,
            self.request.target,
            &self.name,
            &self.request.new_token,
            self.drill.is_some(),
        );
        let new_volume = self.new_volume.map(|uuid| uuid.to_string()).unwrap_or_default();
        let shares = self
            .request
            .shares
            .map(|count| format!(" {count}"))
            .unwrap_or_default();
        Journal::open(self.context, &format!("{command:?}{new_volume}{shares}"))
    }

    /// The caller removes the journal after a success.
    pub async fn run(&self, journal: &Journal) -> Result<Restored> {
        let (began, original, target) = (Instant::now(), self.archive.identity.volume, self.request.target);
        if let Target::Time(time) = target {
            self.context.progress(format!("the target is {time}"));
        }
        let config = self.context.with_volume(original).config()?;
        let earlier = journal
            .load()
            .filter(|choices| choices.token.as_ref().is_none_or(|token| token.exists()));
        let count = earlier.as_ref().map(|choices| choices.placed().share_count);
        let plans = match earlier.as_ref().and_then(Choices::fetched_plans) {
            Some(plans) => plans,
            None => plan(self.context, &self.archive, target, count.or(self.request.shares)).await?,
        };
        let shares = ShareCount::try_from(plans.len() as u32)?;
        // The share with the oldest snapshot takes longest.
        let plan = *plans
            .iter()
            .min_by_key(|plan| plan.snapshot)
            .context("there is no share")?;
        let (verb, mut choices) = match earlier {
            Some(choices) => ("continuing to restore", choices),
            None => ("restoring", self.choose(&config, plan, shares).await?),
        };
        journal.save(&choices)?;
        let (mut restore, _issued) = prepare(&config, original, &choices, &plan);
        (restore.request.name, restore.request.url) = (self.name.clone(), self.archive.url().to_owned());
        restore.request.is_drill |= self.request.is_temporary;
        let wal_bytes = plan.end.bytes_since(plan.snapshot.applied);
        let snapshots = BTreeMap::from_iter(plans.iter().map(|plan| (plan.snapshot, plan.snapshot_bytes)));
        let snapshot_bytes = snapshots.values().sum();
        let in_shares = (plans.len() > 1).then(|| format!(" in {shares} shares"));
        self.context.progress(format!(
            "{verb} up to {} (LSN {}){}: {} of pages, {} of WAL",
            plan.time,
            plan.end,
            in_shares.unwrap_or_default(),
            bytes(snapshot_bytes),
            bytes(wal_bytes)
        ));
        let membership = match choices.fetched.take() {
            Some((_, membership)) => membership,
            None => {
                let mut membership = self.fetch(&restore, &choices, &plans, journal).await?;
                if let Some(source) = self.follows {
                    membership.replication = Some(Box::new(source.replication_at(plan.end).await?));
                }
                membership
            }
        };
        choices.fetched = Some((plan, membership.clone()));
        if membership.has_shares() {
            choices.share_plans = plans;
        }
        journal.save(&choices)?;
        let replaying = Progress::new(self.context, "replaying the WAL");
        let missing_nodes = restore
            .complete(&membership, &|done| replaying.report(done, wal_bytes))
            .await?;
        Ok(Restored {
            volume: choices.volume,
            name: self.name.clone(),
            original,
            lsn: plan.end,
            time: plan.time.to_string(),
            system_identifier: choices.system_identifier,
            token: choices.token,
            missing_nodes,
            shares,
            snapshot_bytes,
            wal_bytes,
            seconds: began.elapsed().as_secs_f64(),
        })
    }

    async fn choose(&self, config: &ClientConfig, plan: RestorePlan, shares: ShareCount) -> Result<Choices> {
        if let Some(name) = &self.name {
            self.context.check_name_is_free(name, None).await?;
        }
        let chosen = self.context.new_volume(self.new_volume).await?;
        if self.new_volume.is_some() && self.archive.shares_store_with(chosen).await? {
            bail!("volume {chosen} is already in the archive: choose another --new-volume");
        }
        let placed = choose_restore_membership(config, shares).await?;
        if placed.has_shares() && self.drill.is_none() && !self.request.without_archive {
            self.check_archived(config, &placed).await?;
        }
        let token = match &self.request.new_token {
            Some(path) => {
                let token = TokenFile::new(std::path::absolute(path)?);
                self.check_unused(config, &token).await?;
                Some(token)
            }
            None => config
                .transport
                .token
                .as_ref()
                .map(volume_tokens::issue)
                .transpose()
                .context(NEEDS_NEW_TOKEN)?,
        };
        Ok(Choices {
            volume: token
                .as_ref()
                .map(TokenFile::volume)
                .transpose()?
                .unwrap_or(chosen),
            system_identifier: match self.follows {
                Some(_) => self.archive.identity.facts.system_identifier,
                None => new_system_identifier(),
            },
            token: token.map(|token| token.path().to_owned()),
            nodes: placed.all_members().cloned().collect(),
            placed: Some(placed).filter(Membership::has_shares),
            share_plans: Vec::new(),
            fetched: None,
            drill: self.drill.clone().map(|note| (note, plan)),
        })
    }

    /// Shares need an archive. Those that the archive dictates only get a warning, because the user may have no other way back.
    async fn check_archived(&self, config: &ClientConfig, placed: &Membership) -> Result<()> {
        let reports = probe(config).await?;
        let is_chosen = |address: &str| placed.all_members().any(|member| member.address == address);
        let chosen = reports.iter().filter(|report| is_chosen(&report.address));
        let mut nodes = chosen.filter_map(|report| report.status());
        let Some(status) = nodes.find(|status| status.has_archive != Some(true)) else {
            return Ok(());
        };
        let risk = format!(
            "node {} keeps no archive, so three failed nodes can lose a share",
            status.node
        );
        if self.request.shares.is_some() {
            bail!("{risk}: start the nodes with --archive, or add --without-archive");
        }
        self.context
            .warn(format!("{risk}: start the nodes with --archive"));
        Ok(())
    }

    /// The chosen nodes cannot tell whether other nodes have the token's volume.
    async fn check_unused(&self, config: &ClientConfig, token: &TokenFile) -> Result<()> {
        let (volume, mut config) = (token.volume()?, config.clone());
        config.volume = Some(volume);
        config.transport.token = Some(token.clone());
        let existing = VolumeList::query(&config).await?;
        if existing.0.iter().any(|listed| listed.volume == volume) {
            bail!("volume {volume} already exists: --new-token must be for a new volume");
        }
        if self.drill.is_none() && self.archive.shares_store_with(volume).await? {
            bail!("volume {volume} is already in the archive: --new-token must be for a new volume");
        }
        Ok(())
    }

    /// Leaves nothing behind if the nodes refuse.
    async fn fetch(
        &self,
        restore: &Restore,
        choices: &Choices,
        plans: &[RestorePlan],
        journal: &Journal,
    ) -> Result<Membership> {
        let sources = Vec::from_iter(plans.iter().map(|plan| ShareSource {
            snapshot: plan.snapshot.to_string(),
            bytes: plan.snapshot_bytes + plan.end.bytes_since(plan.snapshot.log_from),
        }));
        let total = sources.iter().map(|source| source.bytes).max().unwrap_or(0);
        let progress = Progress::new(self.context, "fetching");
        match restore
            .fetch_shares(&choices.placed(), &sources, &|done| progress.report(done, total))
            .await
        {
            Ok(membership) => Ok(membership),
            Err(failure) if failure.error.refused().is_none() => Err(failure.into()),
            Err(failure) => {
                restore.discard(&choices.nodes).await;
                self.request.remove_issued(choices.token.as_ref());
                journal.remove()?;
                Err(failure.into())
            }
        }
    }
}

/// Returns the restore without its name and URL, which discarding it does not need. `config` is that of the original.
pub fn prepare(
    config: &ClientConfig,
    original: VolumeId,
    choices: &Choices,
    plan: &RestorePlan,
) -> (Restore, Option<IssuedToken>) {
    let token = config.transport.token.as_ref();
    // If none can be issued, the nodes say what is wrong with the user's token.
    let issued = token
        .filter(|token| token.volume().is_ok_and(|volume| volume != original))
        .and_then(|token| volume_tokens::issue_for_restore(token, original, choices.volume).ok());
    let restore = Restore {
        transport: Transport {
            token: choices.token.clone().map(TokenFile::new),
            ..config.transport.clone()
        },
        original_token: issued.as_ref().or(token).cloned(),
        request: RestoreRequest {
            volume: choices.volume,
            name: None,
            system_identifier: choices.system_identifier,
            url: String::new(),
            original,
            snapshot: plan.snapshot.to_string(),
            end: plan.end,
            is_drill: choices.drill.is_some(),
            step: RestoreStep::Fetch,
        },
    };
    (restore, issued.map(IssuedToken))
}
