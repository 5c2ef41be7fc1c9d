//! Moves a node's segments to other nodes.
//!
//! The holder of each volume does the work: its server, or else this process. Both get the same order through the segments.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::{ClientConfig, Maintenance, NodeAdmin, observe_volume, order_replacement, rank_successors};
use quorum::writer::heal::{Candidate, Cause};
use types::{Membership, SegmentMember, Way};

use super::heal::{Outcome, Outcomes, POLL, Progress, find, find_volumes, is_well, show_events};
use crate::Context;
use crate::survey::{Survey, View};
use crate::text::bytes;

/// How often to check whether the volume's server has gone.
const HOLDER_POLL: Duration = Duration::from_secs(15);
/// How long to wait for the holder to begin.
const BEGIN_PATIENCE: Duration = Duration::from_secs(60);
/// How many new segments to try before the replacement is given up.
const MAX_ATTEMPTS: usize = 4;

/// Marks a node as draining and moves its segments, or removes the mark.
pub async fn drain(context: Context<'_>, node: &str, is_undone: bool) -> Result<Outcomes> {
    let view = View::query(context.config()?).await?;
    view.check_answered()?;
    let View { config, reports } = view;
    let named = reports
        .iter()
        .find(|report| report.status().is_some_and(|status| status.node.0 == node));
    let report = named.with_context(|| {
        format!("no node named {node} answers; for a dead one, use: quorumctl node replace")
    })?;
    let admin = NodeAdmin::new(&report.address, &config.transport)?;
    // The mark may take a node's certificate, which cannot move segments. So a repetition with tokens leaves it alone.
    if is_undone || report.status().is_some_and(|status| !status.is_draining) {
        admin
            .set_draining(!is_undone)
            .await
            .with_context(|| format!("node {node}"))?;
    }
    if is_undone {
        context.progress(format!("{node} takes new segments again"));
        return Ok(Outcomes::default());
    }
    context.progress(format!("{node} takes no new segments"));
    let survey = Survey::query(context).await?;
    let outcomes = move_all(context, &survey, node, None).await?;
    Ok(Outcomes {
        each: outcomes,
        skipped: survey.skipped(Some(node)),
    })
}

/// Moves the segments of a node, which need not answer.
pub async fn replace(context: Context<'_>, node: &str, with: Option<&str>) -> Result<Outcomes> {
    let survey = Survey::query(context).await?;
    let outcomes = move_all(context, &survey, node, with).await?;
    // Any volume may have had a member on a dead node.
    let skipped = survey.skipped(None);
    if outcomes.is_empty() {
        skipped.iter().for_each(|line| context.warn(line));
        bail!("no volume has a member on a node named {node}");
    }
    Ok(Outcomes {
        each: outcomes,
        skipped,
    })
}

async fn move_all(
    context: Context<'_>,
    survey: &Survey,
    node: &str,
    with: Option<&str>,
) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for (volume, found) in find_volumes(survey)? {
        let mut config = found.config.clone();
        if let Some(address) = with.filter(|address| config.nodes.iter().all(|known| known != address)) {
            config
                .nodes
                .extend(ClientConfig::parse(address).context("--with")?.nodes);
        }
        let mut members = found.membership.into_iter().flat_map(Membership::all_members);
        let result = match (
            found.changeable().await,
            members.find(|member| member.node.0 == node),
        ) {
            (Ok(membership), Some(old)) => move_member(context, &config, membership, old, with).await,
            (Err(error), old) if old.is_some() || found.membership.is_none() => Err(error),
            _ => continue,
        };
        outcomes.push(Outcome::of(volume, result));
    }
    Ok(outcomes)
}

/// Whether `old` has been replaced, and is kept as a page member only until its successor has the pages.
fn has_successor(membership: &Membership, old: &SegmentMember) -> bool {
    let is_joining = |member: &SegmentMember| member.way == Way::Joins && member.share == old.share;
    membership.is_page_member(old.segment)
        && old.way == Way::Leaves
        && !membership.page_members.iter().any(is_joining)
}

async fn choose_node(
    config: &ClientConfig,
    membership: &Membership,
    old: &SegmentMember,
    with: Option<&str>,
) -> Result<Candidate> {
    let view = View::query(config.clone()).await?;
    view.check_answered()?;
    let cause = with.map_or(Cause::Unavailable, |address| Cause::Ordered(address.to_owned()));
    // An interrupted command may have left its new member joining.
    let mut settled = membership.clone();
    settled.members.retain(|member| member.way != Way::Joins);
    settled
        .page_members
        .retain(|member| member.way != Way::Joins || member.share != old.share);
    match rank_successors(&settled, old, &cause, &view.reports).first() {
        Some(best) => Ok(best.clone()),
        None => bail!(cause.lack_of_node(old)),
    }
}

async fn move_member(
    context: Context<'_>,
    config: &ClientConfig,
    before: &Membership,
    old: &SegmentMember,
    with: Option<&str>,
) -> Result<String> {
    let target = match has_successor(before, old) {
        true => None,
        false => Some(choose_node(config, before, old, with).await?),
    };
    let mut attempts = BTreeSet::new();
    let mut maintenance = Maintenance::begin(config, None).await?;
    let (mut holder_checked, mut idle_since) = (Instant::now(), Instant::now());
    let mut progress = Progress::new(context);
    loop {
        maintenance.take_if(|maintenance| maintenance.is_over());
        if let Some(maintenance) = &mut maintenance {
            show_events(context, maintenance)?;
        } else if holder_checked.elapsed() > HOLDER_POLL {
            maintenance = Maintenance::begin(config, None).await?;
            holder_checked = Instant::now();
        }
        let volume = observe_volume(config).await?;
        let membership = &volume.membership;
        let has_left = membership.member(old.segment).is_none();
        let is_leaving = (membership.member(old.segment)).is_none_or(|member| member.way == Way::Leaves);
        if is_leaving || membership.is_joint() {
            idle_since = Instant::now();
        }
        if let Some(target) = target.as_ref().filter(|_| !has_left) {
            let on_target = membership
                .all_members()
                .filter(|member| member.node == target.node);
            attempts.extend(on_target.map(|member| member.segment));
            ensure!(
                idle_since.elapsed() < BEGIN_PATIENCE && attempts.len() <= MAX_ATTEMPTS,
                "the segment was not moved to node {}: it needs room there, and four other members with pages; see the writer's log",
                target.node
            );
            order_replacement(&volume, old.segment, &target.address, &config.transport)
                .await
                .context("a storage node")?;
        }
        let is_new = |member: &SegmentMember| {
            before
                .member(member.segment)
                .is_none_or(|was| was.way == Way::Joins)
        };
        let mut joined = membership
            .all_members()
            .filter(|member| is_new(member) && member.share.overlaps(old.share));
        if let Some(new) = joined
            .clone()
            .find(|member| target.iter().any(|target| target.node == member.node))
            .or(joined.next())
        {
            let reports = client::probe(&ClientConfig {
                nodes: vec![new.address.clone()],
                ..config.clone()
            })
            .await?;
            let status = find(&reports, new.segment);
            let is_settled = maintenance
                .as_ref()
                .is_none_or(|own| own.healer.progress().settled_version == membership.version);
            if has_left && is_settled && status.is_some_and(is_well) {
                return Ok(format!(
                    "moved from {} to {} ({})",
                    old.node, new.node, new.address
                ));
            }
            let (copied, total) = status.map_or((0, 0), |status| (status.copied_bytes, status.copy_bytes));
            progress.show(format!(
                "{} has copied {} of {}",
                new.node,
                bytes(copied),
                bytes(total)
            ))?;
        } else if has_left {
            return Ok(format!("{} has left", old.node));
        } else if is_leaving {
            progress.show(format!("{} stays until its successor has the pages", old.node))?;
        }
        ensure!(
            is_leaving || target.is_some(),
            "the replacement that was under way has been reverted; repeat the command"
        );
        tokio::time::sleep(POLL).await;
    }
}
