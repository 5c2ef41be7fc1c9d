//! `quorumctl volume list`, `create` and `delete`.

use std::io::{IsTerminal, stdin};

use anyhow::{Context, Result, bail, ensure};
use api::Regions;
use clap::Args;
use client::{
    ListedVolume, LocatedVolume, NodeReport, SegmentStatus, VolumeList, create_volume_with_shares, probe,
    set_quota,
};
use operations::survey::Survey;
use quorum::segment::{ANY_CLUSTER, SegmentState};
use serde::Serialize;
use serde_json::json;
use types::{Lsn, ShareCount, VolumeId, VolumeName};

use super::follower::guards::warn_of_followers;
use super::quota::QuotaFlag;
use super::shares::{ArchiveFlag, CONSEQUENCES};
use crate::invocation::Invocation;
use crate::output::{ask, bytes, print_json, print_text, report_problems, table};
use crate::regions;

#[derive(Args, Debug)]
pub struct Create {
    /// A name that --volume accepts in place of the UUID
    #[arg(long)]
    pub name: Option<VolumeName>,
    /// Limit the total size of the volume's tables and indexes
    #[arg(long, value_name = "SIZE|none", default_value = "none")]
    quota: QuotaFlag,
    /// Divide the pages into 2, 4, 8 or 16 shares, each with one copy in each zone. Each zone needs as many nodes
    #[arg(long, value_name = "N", default_value = "1")]
    shares: ShareCount,
    #[command(flatten)]
    archive: ArchiveFlag,
}

#[derive(Args, Debug)]
pub struct Delete {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize, Debug)]
struct ListRow {
    volume: VolumeId,
    name: Option<VolumeName>,
    system_identifier: Option<u64>,
    /// `empty`, `in_use` or `idle`.
    state: &'static str,
    /// Voters and page members.
    members: usize,
    /// The undamaged members that have answered.
    members_found: usize,
    vdl: u64,
    /// Log and pages of the largest member. With shares, its log and one copy of each share.
    size_bytes: u64,
    /// While a split is in progress, its aim.
    share_count: ShareCount,
    /// The writer, or a follower's relay, while its lease lasts.
    owner: Option<String>,
    regions: Regions,
}

impl ListRow {
    fn of(listed: ListedVolume, reports: &[NodeReport]) -> ListRow {
        let located = LocatedVolume::among(reports, listed.volume);
        let membership = located.as_ref().map(|located| &located.membership);
        let found: Vec<&SegmentStatus> = located
            .iter()
            .flat_map(LocatedVolume::holders)
            .map(|(_, status)| status)
            .filter(|status| !status.state.is_unusable() && status.state != SegmentState::Unassigned)
            .collect();
        let held = found
            .iter()
            .filter(|status| !status.lease_remaining.is_zero())
            .max_by_key(|status| status.promised);
        let is_empty = !found.is_empty() && found.iter().all(|status| status.base.is_none());
        let with_shares = located.as_ref().filter(|located| located.membership.has_shares());
        let pages = with_shares.map(|located| located.shares().iter().map(|share| share.bytes).sum::<u64>());
        let sizes = found
            .iter()
            .map(|status| status.counters.log_bytes + pages.unwrap_or(status.counters.page_store_bytes));
        ListRow {
            volume: listed.volume,
            name: listed.name,
            system_identifier: listed.system_identifier,
            state: match held {
                Some(_) => "in_use",
                None if is_empty => "empty",
                None => "idle",
            },
            members: membership.map_or(0, |membership| membership.all_members().count()),
            share_count: membership.map_or(ShareCount::ONE, |membership| membership.share_count),
            members_found: found.len(),
            vdl: found.iter().map(|status| status.vdl.0).max().unwrap_or(0),
            size_bytes: sizes.max().unwrap_or(0),
            owner: held.and_then(|status| Some(status.owner.as_ref()?.to_string())),
            regions: located.as_ref().map(regions::describe).unwrap_or_default(),
        }
    }

    fn role(&self) -> String {
        let role = regions::role_name(self.regions.role);
        match (&self.regions.source, self.regions.followers.len()) {
            (Some(source), _) => format!("{role} of {}", source.volume),
            (None, 0) => role.to_owned(),
            (None, 1) => format!("{role}, 1 follower"),
            (None, count) => format!("{role}, {count} followers"),
        }
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.volume.to_string(),
            self.name
                .as_ref()
                .map_or_else(|| "-".to_owned(), ToString::to_string),
            self.state.to_owned(),
            format!("{}/{}", self.members_found, self.members),
            Lsn(self.vdl).to_string(),
            bytes(self.size_bytes),
            self.owner.clone().unwrap_or_default(),
        ]
    }
}

pub async fn list(invocation: &Invocation<'_>) -> Result<bool> {
    let survey = Survey::query(invocation.context()).await?;
    let reports = survey.reports();
    let mut rows: Vec<ListRow> = VolumeList::of(&reports)
        .0
        .into_iter()
        .map(|listed| ListRow::of(listed, &reports))
        .collect();
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    if invocation.json {
        print_json(&rows)?;
    } else {
        let mut header = vec!["VOLUME", "NAME", "STATE", "MEMBERS", "VDL", "SIZE", "WRITER"];
        let mut cells: Vec<Vec<String>> = rows.iter().map(ListRow::cells).collect();
        if rows.iter().any(|row| row.regions != Regions::default()) {
            header.push("ROLE");
            for (cells, row) in cells.iter_mut().zip(&rows) {
                cells.push(row.role());
            }
        }
        print_text(&table(&header, &cells))?;
    }
    let silent = survey
        .own()
        .configured()
        .iter()
        .filter_map(|report| Some(format!("{} {}", report.address, report.outcome.as_ref().err()?)));
    Ok(report_problems(&Vec::from_iter(silent.chain(survey.problems()))))
}

pub async fn create(invocation: &Invocation<'_>, create: &Create) -> Result<bool> {
    let mut config = invocation.config()?;
    if let (None, Some(token)) = (config.volume, &config.transport.token) {
        config.volume = Some(token.volume()?);
    }
    if let Some(name) = &create.name {
        invocation
            .context()
            .check_name_is_free(name, config.volume)
            .await?;
    }
    if create.shares > ShareCount::ONE {
        create.archive.check(&probe(&config).await?)?;
        eprintln!("{CONSEQUENCES}");
    }
    let volume = create_volume_with_shares(
        &config,
        ANY_CLUSTER,
        create.name.as_ref(),
        create.shares,
        &|text| eprintln!("{text}"),
    )
    .await?;
    if create.quota.0.is_some() {
        config.volume = Some(volume);
        set_quota(&config, create.quota.0).await.with_context(|| {
            format!("volume {volume} was created without its quota; use quorumctl volume set")
        })?;
    }
    if invocation.json {
        print_json(&json!({ "volume": volume, "name": create.name }))?;
    } else {
        print_text(&format!("{volume}\n"))?;
    }
    Ok(true)
}

pub async fn delete(invocation: &Invocation<'_>, delete: &Delete) -> Result<bool> {
    let config = invocation.config()?;
    let Some(volume) = config.volume else {
        bail!(
            "name the volume to delete with --volume; the nodes list {}",
            VolumeList::query(&config).await?
        );
    };
    warn_of_followers(&config, "promote or delete it").await;
    if !delete.yes {
        confirm(volume)?;
    }
    let observed = client::observe_volume(&config).await.ok();
    let deleted = operations::follower::delete_unhealed(invocation.context(), &config, volume).await?;
    if let Some(source) = observed
        .as_ref()
        .and_then(|observed| observed.membership.source())
    {
        super::follower::leave_source(invocation, source, volume).await;
    }
    if invocation.json {
        print_json(
            &json!({ "volume": volume, "deleted_segments": deleted.segments, "remaining": deleted.remaining }),
        )?;
    } else {
        print_text(&format!(
            "Deleted {} segments of volume {volume}.\n",
            deleted.segments
        ))?;
    }
    if !deleted.remaining.is_empty() {
        eprintln!(
            "quorumctl: these nodes may still keep the volume; repeat the command later:\n  {}",
            deleted.remaining.join("\n  ")
        );
    }
    Ok(deleted.remaining.is_empty())
}

fn confirm(volume: VolumeId) -> Result<()> {
    ensure!(
        stdin().is_terminal(),
        "deleting volume {volume} cannot be undone; confirm it with --yes"
    );
    let question = format!("Delete volume {volume} and all of its data? This cannot be undone.");
    ensure!(ask(&question)?, "nothing was deleted");
    Ok(())
}
