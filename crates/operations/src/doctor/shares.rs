//! The checks of a volume with shares.

use client::{LocatedVolume, NodeReport, ShareStatus, SplitPlan};
use quorum::shares::ZONES;
use types::NodeName;

use super::finding::{Check, Finding};
use crate::text::bytes;

/// Returns nothing for a volume without shares.
pub fn examine(located: &LocatedVolume, needs_archive: bool) -> Vec<Finding> {
    if !located.membership.has_shares() {
        return Vec::new();
    }
    let shares = located.shares();
    let mut found = Vec::new();
    if located.holders().any(|(_, status)| status.base.is_some()) {
        found.extend(shares.iter().filter_map(lack_of_zones));
    }
    if needs_archive && !is_archived(located) {
        found.push(Finding::problem(
            Check::Shares,
            "there is no archive, so the loss of three nodes can lose pages for good",
            "start the nodes with --archive; to accept the risk, use --ignore archive",
        ));
    }
    found.extend(unfinished_split(located).or_else(|| filling(located)));
    let largest = shares.iter().map(|share| share.bytes).max().unwrap_or(0);
    let message = format!(
        "{} shares, each in {ZONES} zones; the largest has {}",
        shares.len(),
        bytes(largest)
    );
    Finding::ok(Check::Shares, message).unless(found)
}

fn lack_of_zones(status: &ShareStatus) -> Option<Finding> {
    let remedy = match status.zones {
        ZONES.. => return None,
        0 => "start one of those nodes; if all are lost for good, run quorumctl volume restore",
        _ => "start those nodes, or add spare ones to pg_quorum.nodes; without a writer, run quorumctl heal",
    };
    let missing = status
        .holders
        .iter()
        .filter(|it| !status.serving.contains(&it.segment));
    let message = format!(
        "share {} is served in {} of {ZONES} zones; missing or incomplete: {}",
        status.share,
        status.zones,
        Vec::from_iter(missing.map(|it| it.node.to_string())).join(", ")
    );
    Some(Finding::problem(Check::Shares, message, remedy))
}

/// The check of the archive reports whether it works.
fn is_archived(located: &LocatedVolume) -> bool {
    let nodes = located.reports.iter().filter_map(NodeReport::status);
    let mut own = nodes.filter(|node| !node.segments.is_empty());
    own.all(|node| node.has_archive != Some(false))
        && !located.members().any(|(_, status)| status.is_archive_exempt)
}

fn unfinished_split(located: &LocatedVolume) -> Option<Finding> {
    let membership = &located.membership;
    if !membership.is_splitting() {
        return None;
    }
    let count = membership.share_count;
    let message = format!("the split into {count} shares is unfinished");
    Some(match SplitPlan::of(located, count) {
        Ok(_) => Finding::problem(
            Check::Shares,
            message,
            "wait; if neither a writer nor a supervisor runs, repeat quorumctl volume split",
        ),
        Err(error) => Finding::problem(
            Check::Shares,
            format!("{message}: {error}"),
            "do as the message says, and repeat quorumctl volume split",
        ),
    })
}

/// Returns a holder whose pages could not double on its node. A supervisor splits before that.
fn filling_holder(located: &LocatedVolume) -> Option<(&NodeName, u64, u64)> {
    let nodes = || located.reports.iter().filter_map(NodeReport::status);
    located.holders().find_map(|(_, status)| {
        let node = nodes().find(|node| node.segment(status.segment).is_some())?;
        let pages = status.counters.page_store_bytes;
        let capacity = (pages + node.free_bytes).min(node.max_segment_bytes.unwrap_or(u64::MAX));
        (pages > capacity / 2 && !status.is_narrowing).then_some((&status.node, pages, capacity))
    })
}

fn filling(located: &LocatedVolume) -> Option<Finding> {
    let (node, pages, capacity) = filling_holder(located)?;
    let message = format!(
        "{node} holds {} of the {} that it has space for",
        bytes(pages),
        bytes(capacity)
    );
    let doubled = located.membership.share_count.doubled();
    Some(match doubled.map(|count| SplitPlan::of(located, count)) {
        Some(Ok(_)) => Finding::problem(
            Check::Shares,
            message,
            "double the shares: quorumctl volume split",
        ),
        Some(Err(error)) => Finding::problem(
            Check::Shares,
            format!("{message}, and the volume cannot be split: {error}"),
            "add nodes, or enlarge the disks",
        ),
        None => Finding::problem(
            Check::Shares,
            message,
            "enlarge the disks, or move to larger nodes",
        ),
    })
}
