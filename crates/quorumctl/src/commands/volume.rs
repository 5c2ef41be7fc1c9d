//! `quorumctl volume`: the volumes that the nodes keep.

use std::num::NonZeroU64;

use anyhow::{Result, bail};
use api::Regions;
use clap::Subcommand;
use client::{LocateError, LocatedVolume, SegmentStatus, locate_volume, with_name_lock};
use operations::survey::missing_copies;
use quorum::QuorumSet;
use quorum::quota::QuotaUsage;
use quorum::segment::SegmentState;
use serde::Serialize;
use types::{Lsn, PgMajor, SegmentMember, Share, ShareCount, Way};

use super::archive::restore::{self, RestoreCommand};
use super::clone::{self, CloneFlags};
use super::export::{self, Export};
use super::node::state_name;
use super::quota::{self, SetFlags};
use super::rebuild::{self, RebuildFlags};
use super::rename::{self, Rename};
use super::settings::{self, SettingsFlags};
use super::shares::ShareRow;
use super::split::{self, SplitFlags};
use super::upgrade::{self, UpgradeFlags};
use super::volumes::{self, Create, Delete};
use crate::invocation::Invocation;
use crate::output::{print_json, print_text, report_problems, table};
use crate::regions;

#[derive(Subcommand, Debug)]
pub enum VolumeCommand {
    /// List the volumes that the nodes keep
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES volume list\n\nThe exit status is 1 if a node does not answer, or if a volume lacks copies."
    )]
    List,
    /// Create an empty volume, and print its UUID
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES volume create --name shop\n\nThe first server that starts with pg_quorum.volume set to the UUID imports its cluster. The UUID is that of --volume or\nof the token, or else a random one."
    )]
    Create(Create),
    /// Create a writable copy of the volume without copying its data, and print its UUID
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume clone --name staging\n  quorumctl --nodes NODES --volume staging compute create -D /var/lib/postgresql/15/staging --port 5433\n\nThe volume's server may keep running. The clone has every commit that was acknowledged before the command. It has no\nreplication slots, and its subscriptions are disabled."
    )]
    Clone(CloneFlags),
    /// Create a new volume from an archive, as of any moment, and print its UUID
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES volume restore --from s3://backups/pg --volume shop --time '2026-03-01 14:30:00+01' --name before\n\nThe original may keep running, or may be gone. The new volume has no replication slots, and its subscriptions are\ndisabled. If the restore breaks off, the same command continues it."
    )]
    Restore(RestoreCommand),
    /// Give the volume another name
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume rename shop-old\n\nThe volume's servers may keep running. The command needs four of the six segments, and may be repeated."
    )]
    Rename(Rename),
    /// Change or remove the volume's quota
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume set --quota 500GB\n\nAbove the quota, tables and indexes cannot grow. Queries, DELETE, VACUUM, TRUNCATE and DROP still work. The volume's servers\nmay be running or stopped. The command needs four of the six segments, and may be repeated."
    )]
    Set(SetFlags),
    /// Divide the volume's pages among more nodes, while its servers keep running
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume split --shares 4 --dry-run\n  quorumctl --nodes NODES --volume shop volume split --shares 4\n\nNODES must include as many nodes in each zone as there will be shares. With shares, each page has three copies in place\nof six, and the only way back is an export. If the command breaks off, the volume's writer or the same command continues."
    )]
    Split(SplitFlags),
    /// Delete a volume and all of its data
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume delete\n\nThe volume's writer must be stopped. The exit status is 1 if a member could not be deleted: repeat the command when\nits node is back."
    )]
    Delete(Delete),
    /// Show the volume's identity, role, followers, members, shares, epoch and owner, and whether it can be written to
    #[command(
        after_help = "Example:\n  quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 volume show\n\nThe exit status is 1 if the volume lacks copies."
    )]
    Show,
    /// Print the parameters or access rules that the volume keeps for its servers
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES volume settings --hba\n\nTo change them, use ALTER SYSTEM on the writer, or edit its files and reload."
    )]
    Settings(SettingsFlags),
    /// Export the volume's content as an ordinary data directory, which a stock PostgreSQL can start
    #[command(
        after_help = "Example:\n  quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 volume export -D /var/lib/postgresql/15/back\n  pg_ctl -D /var/lib/postgresql/15/back start\n\nThe export does not take the volume: its server may keep running. Transactions that are in progress are aborted in\nthe copy. The copy is a fork with the same system identifier: its changes never reach the volume.\n\nThe exit status is 1 after a failure, which leaves no directory. It is also 1 if no node can build some of the\npages: the directory then exists, but these pages are empty in it, and their relations are listed."
    )]
    Export(Export),
    /// Rebuild six copies of a volume that has lost three members for good, with every acknowledged commit
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume rebuild\n\nNODES must include three spare or empty nodes. If the rebuild breaks off, the same command continues it. Never rebuild\nthe same volume from its other three members as well."
    )]
    Rebuild(RebuildFlags),
    /// Copy the volume to a new one of a later major version of PostgreSQL, with pg_upgrade
    #[command(
        after_help = "Example:\n  quorumctl --nodes NODES --volume shop volume upgrade --to 17 --name shop-17 \\\n    -D /var/lib/postgresql/17/shop --stop-command 'pg_ctlcluster 15 main stop'\n\nWhile the volume's server runs, the command first rehearses the whole upgrade, and reports how long that took. Only then\ndoes it stop anything. The old volume is only read. Run the command as the server's account."
    )]
    Upgrade(Box<UpgradeFlags>),
}

pub async fn run(invocation: &Invocation<'_>, command: &VolumeCommand) -> Result<bool> {
    let new_name = match command {
        VolumeCommand::Create(create) => create.name.as_ref(),
        VolumeCommand::Clone(flags) => flags.name.as_ref(),
        VolumeCommand::Restore(restore) => restore.name.as_ref(),
        VolumeCommand::Rename(rename) => Some(&rename.name),
        _ => None,
    };
    let work = Box::pin(dispatch(invocation, command));
    match new_name {
        Some(name) => with_name_lock(&invocation.config()?, name, work).await?,
        None => work.await,
    }
}

async fn dispatch(invocation: &Invocation<'_>, command: &VolumeCommand) -> Result<bool> {
    match command {
        VolumeCommand::List => volumes::list(invocation).await,
        VolumeCommand::Create(create) => volumes::create(invocation, create).await,
        VolumeCommand::Rename(flags) => rename::run(invocation, flags).await,
        VolumeCommand::Delete(delete) => volumes::delete(invocation, delete).await,
        VolumeCommand::Clone(flags) => clone::run(invocation, flags).await,
        VolumeCommand::Restore(command) => restore::run(invocation, command).await,
        VolumeCommand::Rebuild(flags) => rebuild::run(invocation, flags).await,
        VolumeCommand::Set(flags) => quota::run(invocation, flags).await,
        VolumeCommand::Split(flags) => split::run(invocation, flags).await,
        VolumeCommand::Show => show(invocation).await,
        VolumeCommand::Settings(flags) => settings::run(invocation, flags).await,
        VolumeCommand::Export(export) => export::run(invocation, export).await,
        VolumeCommand::Upgrade(flags) => upgrade::run(invocation, flags).await,
    }
}

async fn show(invocation: &Invocation<'_>) -> Result<bool> {
    let config = invocation.config()?;
    let located = match locate_volume(&config).await {
        Err(LocateError::NoVolume) => bail!(
            "the nodes do not have a volume. The first start of a PostgreSQL server with shared_preload_libraries = 'pg_quorum' creates one"
        ),
        Err(LocateError::TooFewAnswers(problems)) => bail!(
            "no storage node responds with the volume; check that the nodes are running, that their addresses are correct, and that either both they and this client use TLS or neither does:\n  {}",
            problems.join("\n  ")
        ),
        located => located?,
    };
    let row = VolumeRow::of(&located);
    if invocation.json {
        print_json(&row)?;
    } else {
        print_text(&row.text())?;
    }
    Ok(report_problems(&missing_copies(&located.reports)) && row.is_writable)
}

#[derive(Serialize, Debug)]
struct VolumeRow {
    volume: String,
    name: Option<String>,
    system_identifier: Option<u64>,
    pg_major: Option<PgMajor>,
    timeline: Option<u32>,
    data_checksums: Option<bool>,
    membership_version: u64,
    epoch: u64,
    owner: Option<String>,
    /// Whether the owner counts as alive: its lease has not expired on so many segments that another server could take the
    /// volume.
    is_held: bool,
    /// The highest LSN that any segment knows to be durable.
    vdl: u64,
    base_lsn: Option<u64>,
    /// Whether the segments that can take part are a write quorum.
    is_writable: bool,
    quota_bytes: Option<NonZeroU64>,
    quota_used_bytes: Option<u64>,
    /// The voters.
    segments: Vec<SegmentRow>,
    page_members: Vec<SegmentRow>,
    /// While a split is in progress, its aim.
    share_count: ShareCount,
    is_splitting: bool,
    shares: Vec<ShareRow>,
    regions: Regions,
}

#[derive(Serialize, Debug)]
struct SegmentRow {
    segment: String,
    node: String,
    az: String,
    address: String,
    state: String,
    scl: Option<u64>,
    way: Way,
    can_vote: bool,
    share: Share,
}

impl SegmentRow {
    fn of(located: &LocatedVolume, member: &SegmentMember) -> SegmentRow {
        let status = located.status(member.segment);
        let is_usable =
            |status: &SegmentStatus| !status.state.is_unusable() && status.state != SegmentState::Unassigned;
        SegmentRow {
            segment: member.segment.to_string(),
            node: member.node.to_string(),
            az: member.az.to_string(),
            address: member.address.clone(),
            state: status
                .map_or("no answer", |status| state_name(status.state))
                .to_owned(),
            scl: status.map(|status| status.scl.0),
            way: member.way,
            can_vote: located.membership.is_voter(member.segment) && status.is_some_and(is_usable),
            share: member.share,
        }
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.node.clone(),
            self.az.clone(),
            self.address.clone(),
            match self.way {
                Way::Stays => self.state.clone(),
                way => format!("{}, {}", self.state, way.name()),
            },
            self.scl.map_or_else(String::new, |scl| Lsn(scl).to_string()),
        ]
    }
}

impl VolumeRow {
    fn of(located: &LocatedVolume) -> VolumeRow {
        let LocatedVolume {
            volume, membership, ..
        } = located;
        let members: Vec<&SegmentStatus> = located.members().map(|(_, status)| status).collect();
        let rows = |members: &[SegmentMember]| {
            Vec::from_iter(members.iter().map(|member| SegmentRow::of(located, member)))
        };
        let segments = rows(&membership.members);
        let is_writable = QuorumSet::of(membership).is_write_quorum(|segment| {
            let name = segment.to_string();
            segments.iter().any(|row| row.can_vote && row.segment == name)
        });
        let owner = members
            .iter()
            .filter(|status| status.owner.is_some())
            .max_by_key(|status| (status.promised, status.lease_remaining));
        let is_free = |segment| {
            let mut free = members.iter().filter(|status| status.lease_remaining.is_zero());
            free.any(|status| status.segment == segment)
        };
        let is_held = owner.is_some_and(|status| !status.lease_remaining.is_zero())
            && !QuorumSet::of(membership).is_write_quorum(is_free);
        let facts = members.iter().find_map(|status| status.facts);
        let latest = members.iter().max_by_key(|status| status.started);
        VolumeRow {
            volume: volume.to_string(),
            name: located.name().map(ToString::to_string),
            system_identifier: facts.map(|facts| facts.system_identifier),
            pg_major: facts.map(|facts| facts.pg_major),
            timeline: facts.map(|facts| facts.timeline),
            data_checksums: facts.map(|facts| facts.data_checksums),
            membership_version: membership.version,
            epoch: latest.map_or(0, |status| status.started.number),
            owner: owner.and_then(|status| Some(status.owner.as_ref()?.to_string())),
            is_held,
            vdl: members.iter().map(|status| status.vdl.0).max().unwrap_or(0),
            base_lsn: members.iter().find_map(|status| Some(status.base?.lsn.0)),
            is_writable,
            quota_bytes: located.quota().map(|usage| usage.limit_bytes),
            quota_used_bytes: located.quota().and_then(|usage| usage.used_bytes),
            segments,
            page_members: rows(&membership.page_members),
            share_count: membership.share_count,
            is_splitting: membership.is_splitting(),
            shares: ShareRow::all_of(located),
            regions: regions::describe(located),
        }
    }

    fn text(&self) -> String {
        let known = |value: Option<String>| value.unwrap_or_else(|| "not known".to_owned());
        let owner = match (&self.owner, self.is_held) {
            (Some(owner), true) => owner.clone(),
            (Some(owner), false) => format!("nobody; last held by {owner}"),
            (None, _) => "nobody".to_owned(),
        };
        let usage = self.quota_bytes.map(|limit_bytes| QuotaUsage {
            limit_bytes,
            used_bytes: self.quota_used_bytes,
        });
        let facts = [
            ("volume", self.volume.clone()),
            ("name", self.name.clone().unwrap_or_else(|| "none".to_owned())),
            ("cluster", known(self.system_identifier.map(|id| id.to_string()))),
            ("PostgreSQL", known(self.pg_major.map(|major| major.to_string()))),
            (
                "timeline",
                known(self.timeline.map(|timeline| timeline.to_string())),
            ),
            ("held by", owner),
            ("epoch", self.epoch.to_string()),
            ("VDL", Lsn(self.vdl).to_string()),
            ("quota", operations::text::quota(usage)),
            (
                "writable",
                match self.is_writable {
                    true => "yes".to_owned(),
                    false => "no: too few segments can take part".to_owned(),
                },
            ),
        ];
        let facts: String = facts
            .into_iter()
            .chain(regions::facts(&self.regions))
            .map(|(name, value)| format!("{name:<11} {value}\n"))
            .collect();
        if self.share_count > ShareCount::ONE {
            return facts + &self.shares_text();
        }
        let rows = Vec::from_iter(self.segments.iter().map(SegmentRow::cells));
        format!(
            "{facts}\n{}",
            table(&["NODE", "AZ", "ADDRESS", "STATE", "SCL"], &rows)
        )
    }

    fn shares_text(&self) -> String {
        let count = match self.is_splitting {
            true => format!("being split into {}", self.share_count),
            false => self.shares.len().to_string(),
        };
        let cells = |row: &SegmentRow, role: &str| {
            [row.cells(), vec![row.share.to_string(), role.to_owned()]].concat()
        };
        let voters = self.segments.iter().map(|row| cells(row, "voter"));
        let others = self.page_members.iter().map(|row| cells(row, "page member"));
        format!(
            "shares      {count}\n\n{}\n{}",
            table(
                &["NODE", "AZ", "ADDRESS", "STATE", "SCL", "SHARE", "ROLE"],
                &Vec::from_iter(voters.chain(others))
            ),
            ShareRow::table(&self.shares)
        )
    }
}
