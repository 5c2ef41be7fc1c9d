//! `quorumctl node`: shows what each node reports about itself, and moves segments off a node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use clap::Subcommand;
use client::{NodeHealth, NodeReport, NodeStatus, SegmentStatus};
use futures::future::join_all;
use operations::replace;
use operations::survey::{Survey, health};
use quorum::segment::SegmentState;
use serde::Serialize;
use types::{SegmentMember, Share};

use super::heal;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text, report_problems, table, warn_of_expiries};

#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// Show the segments of each node: their state, how much of the log they have, and what they have done
    #[command(
        after_help = "Example:\n  quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 node status\n\n\
                            The exit status is 1 if a node does not answer or has a problem, or if a volume lacks copies."
    )]
    Status,
    /// Replace the segments of a node, dead or alive, with new ones on spare nodes
    #[command(after_help = "Example:\n  quorumctl node replace az1-2 --with 10.0.0.9:7101")]
    Replace {
        /// The node's name
        node: String,
        /// The node for the new segments [default: the emptiest of --nodes in the same zone]
        #[arg(long, value_name = "HOST:PORT")]
        with: Option<String>,
    },
    /// Make a node refuse new segments, and move its segments to spare nodes in --nodes
    #[command(after_help = "Example:\n  quorumctl node drain az1-2")]
    Drain {
        /// The node's name
        node: String,
        /// Let the node take new segments again
        #[arg(long)]
        undo: bool,
    },
}

pub async fn run(invocation: &Invocation<'_>, command: &NodeCommand) -> Result<bool> {
    match command {
        NodeCommand::Status => status(invocation).await,
        NodeCommand::Replace { node, with } => heal::print(
            invocation,
            &replace::replace(invocation.context(), node, with.as_deref()).await?,
        ),
        NodeCommand::Drain { node, undo } => heal::print(
            invocation,
            &replace::drain(invocation.context(), node, *undo).await?,
        ),
    }
}

async fn status(invocation: &Invocation<'_>) -> Result<bool> {
    let survey = Survey::query(invocation.context()).await?;
    let (reports, transport) = (&survey.nodes(), &survey.own().config.transport);
    let healths = join_all(reports.iter().map(|report| health(report, transport))).await;
    let (mut rows, mut problems) = (Vec::new(), survey.problems());
    for (report, health) in reports.iter().zip(healths) {
        if let (Some(NodeStatus { node, .. }), Some(health)) = (report.status(), &health) {
            warn_of_expiries(health.expiries(node));
            if health.is_short_of_descriptors {
                problems.push(format!(
                    "{node} is short of file descriptors, and opens no further segment"
                ));
            }
        }
        rows.extend(
            NodeRow::all_of(report)
                .into_iter()
                .map(|row| row.with_health(health.clone())),
        );
    }
    if invocation.json {
        print_json(&rows)?;
    } else {
        print_text(&text(reports))?;
        for line in survey.skipped(None) {
            eprintln!("note: {line}");
        }
    }
    Ok(report_problems(&problems) && rows.iter().all(|row| row.is_well))
}

/// One segment, or a node that reports none. LSNs are numbers, as in the protocol.
#[derive(Serialize, Debug, Default)]
struct NodeRow {
    address: String,
    is_well: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    node: Option<NodeFacts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'static str>,
    #[serde(flatten)]
    status: Option<StatusRow>,
    /// Absent for a node of 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<NodeHealth>,
}

#[derive(Serialize, Debug)]
struct NodeFacts {
    node: String,
    az: String,
    free_bytes: u64,
    is_draining: bool,
}

/// A node without a segment has the same keys, with empty values.
#[derive(Serialize, Debug, Default)]
struct StatusRow {
    segment: Option<String>,
    volume: Option<String>,
    volume_name: Option<String>,
    is_closed: bool,
    message: String,
    warnings: Vec<String>,
    failing_tasks: Vec<String>,
    is_low_on_space: bool,
    promised_epoch: u64,
    started_epoch: u64,
    owner: Option<String>,
    lease_remaining_ms: u64,
    scl: u64,
    vdl: u64,
    indexed_lsn: u64,
    applied_lsn: u64,
    floor_lsn: u64,
    log_bytes: u64,
    page_store_bytes: u64,
    pages_served: u64,
    pages_unbuildable: u64,
    pages_mended: u64,
    copied_bytes: u64,
    copy_bytes: u64,
    scrubbed_bytes: u64,
    scrub_bytes: u64,
    scrubbed_at: u64,
    records_received: u64,
    syncs: u64,
    tail_cuts: u64,
    cut_bytes: u64,
    left_behind: Vec<String>,
    /// The pages that the segment must have. Its store may have more until it has narrowed.
    share: Option<Share>,
    is_page_member: bool,
    /// Whether it still deletes pages that a split has taken from it.
    is_narrowing: bool,
}

impl NodeRow {
    /// Adds the node's health, with the servers of this row's volume.
    fn with_health(self, mut health: Option<NodeHealth>) -> NodeRow {
        let volume = self.status.as_ref().and_then(|status| status.volume.as_ref());
        if let Some(health) = &mut health {
            health
                .servers
                .retain(|server| Some(&server.volume.to_string()) == volume);
        }
        NodeRow { health, ..self }
    }

    fn all_of(report: &NodeReport) -> Vec<NodeRow> {
        let address = &report.address;
        match &report.outcome {
            Err(error) => vec![NodeRow {
                address: address.clone(),
                error: Some(error.to_string()),
                ..NodeRow::default()
            }],
            Ok(node) if node.segments.is_empty() => vec![NodeRow::of(address, node, None)],
            Ok(node) => node
                .segments
                .iter()
                .map(|status| NodeRow::of(address, node, Some(status)))
                .collect(),
        }
    }

    fn of(address: &str, node: &NodeStatus, status: Option<&SegmentStatus>) -> NodeRow {
        let state = status.map_or(SegmentState::Unassigned, |status| status.state);
        NodeRow {
            address: address.to_owned(),
            is_well: !state.is_unusable()
                && state != SegmentState::ReadOnly
                && status.is_none_or(|status| status.message.is_empty()),
            error: None,
            health: None,
            node: Some(NodeFacts {
                node: node.node.to_string(),
                az: node.az.to_string(),
                free_bytes: node.free_bytes,
                is_draining: node.is_draining,
            }),
            state: Some(state_name(state)),
            status: Some(status.map(StatusRow::of).unwrap_or_default()),
        }
    }
}

impl StatusRow {
    fn of(status: &SegmentStatus) -> StatusRow {
        StatusRow {
            segment: Some(status.segment.to_string()),
            volume: status.volume.map(|volume| volume.to_string()),
            volume_name: status.volume_name.as_ref().map(ToString::to_string),
            is_closed: status.is_closed,
            message: status.message.clone(),
            warnings: status.warnings.clone(),
            failing_tasks: status.failing_tasks.clone(),
            is_low_on_space: status.is_low_on_space,
            promised_epoch: status.promised.number,
            started_epoch: status.started.number,
            owner: status.owner.as_ref().map(ToString::to_string),
            lease_remaining_ms: u64::try_from(status.lease_remaining.as_millis()).unwrap_or(u64::MAX),
            scl: status.scl.0,
            vdl: status.vdl.0,
            indexed_lsn: status.indexed_lsn.0,
            applied_lsn: status.applied_lsn.0,
            floor_lsn: status.floor_lsn.0,
            log_bytes: status.counters.log_bytes,
            page_store_bytes: status.counters.page_store_bytes,
            pages_served: status.counters.pages_served,
            pages_unbuildable: status.counters.pages_unbuildable,
            pages_mended: status.counters.pages_mended,
            copied_bytes: status.copied_bytes,
            copy_bytes: status.copy_bytes,
            scrubbed_bytes: status.scrubbed_bytes,
            scrub_bytes: status.scrub_bytes,
            scrubbed_at: status.scrubbed_at,
            records_received: status.counters.records_received,
            syncs: status.counters.syncs,
            tail_cuts: status.counters.tail_cuts,
            cut_bytes: status.counters.cut_bytes,
            left_behind: status.left_behind.iter().map(ToString::to_string).collect(),
            share: own_member(status).map(|member| member.share),
            is_page_member: (status.membership.iter()).any(|known| known.is_page_member(status.segment)),
            is_narrowing: status.is_narrowing,
        }
    }
}

fn own_member(status: &SegmentStatus) -> Option<&SegmentMember> {
    status.membership.as_ref()?.member(status.segment)
}

pub fn state_name(state: SegmentState) -> &'static str {
    match state {
        SegmentState::Unassigned => "unassigned",
        SegmentState::Importing => "importing",
        SegmentState::Promised => "promised",
        SegmentState::Active => "active",
        SegmentState::ReadOnly => "read_only",
        SegmentState::Damaged => "damaged",
        SegmentState::TooNew => "too_new",
    }
}

/// Returns the cells of a segment from its state on.
fn segment_cells(status: &SegmentStatus, reports: &[NodeReport]) -> Vec<String> {
    let segments = reports.iter().flat_map(NodeReport::segments);
    let furthest = segments
        .filter(|other| other.volume == status.volume)
        .map(|other| other.scl)
        .max();
    let name = status.volume_name.as_ref().map(ToString::to_string);
    let state = if status.is_closed {
        "closed"
    } else {
        state_name(status.state)
    };
    let mut cells = vec![
        state.to_owned(),
        status.started.to_string(),
        status.scl.to_string(),
        status.vdl.to_string(),
        bytes(furthest.unwrap_or_default().bytes_since(status.scl)),
        bytes(status.counters.log_bytes),
        bytes(status.counters.page_store_bytes),
        status.counters.pages_served.to_string(),
        name.or(status.volume.map(|volume| volume.to_string()))
            .unwrap_or_default(),
    ];
    let share = own_member(status).map(|member| member.share);
    cells.extend(
        share
            .filter(|share| !share.is_whole())
            .map(|share| share.to_string()),
    );
    cells
}

fn text(reports: &[NodeReport]) -> String {
    let (mut rows, mut notes) = (Vec::new(), String::new());
    for NodeReport { address, outcome } in reports {
        let node = match outcome {
            Ok(node) => node,
            Err(error) => {
                rows.push(vec!["?".into(), "?".into(), address.clone(), "no answer".into()]);
                notes.push_str(&format!("{address} {error}\n"));
                continue;
            }
        };
        let row = |cells| {
            [
                vec![node.node.to_string(), node.az.to_string(), address.clone()],
                cells,
            ]
            .concat()
        };
        if node.segments.is_empty() {
            rows.push(row(vec![state_name(SegmentState::Unassigned).to_owned()]));
        }
        if node.is_draining {
            notes.push_str(&format!("{} ({address}) is draining\n", node.node));
        }
        for status in &node.segments {
            rows.push(row(segment_cells(status, reports)));
            if !status.message.is_empty() {
                notes.push_str(&format!(
                    "{} ({address}), segment {}: {}\n",
                    node.node, status.segment, status.message
                ));
            }
        }
    }
    let mut header = vec![
        "NODE", "AZ", "ADDRESS", "STATE", "EPOCH", "SCL", "VDL", "BEHIND", "LOG", "PAGES", "SERVED", "VOLUME",
    ];
    if rows.iter().any(|row| row.len() > header.len()) {
        header.push("SHARE");
    }
    let mut text = table(&header, &rows) + &notes;
    for (member, count) in left_behind(reports) {
        text.push_str(&format!(
            "{member} is left behind: {count} segments no longer keep the log that it lacks\n"
        ));
    }
    let segments = reports.iter().flat_map(NodeReport::segments);
    for warning in segments
        .flat_map(|status| &status.warnings)
        .collect::<BTreeSet<_>>()
    {
        text.push_str(&format!("warning: {warning}\n"));
    }
    text
}

/// Returns the members that are left behind, each with the number of segments that can no longer complete it.
fn left_behind(reports: &[NodeReport]) -> BTreeMap<&str, usize> {
    let mut members = BTreeMap::new();
    for status in reports.iter().flat_map(NodeReport::segments) {
        for member in &status.left_behind {
            *members.entry(member.0.as_str()).or_default() += 1;
        }
    }
    members
}
