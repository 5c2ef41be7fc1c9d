//! Splits a volume. The holder of its epoch does the work (`quorum::writer::heal`): its server, or else the caller.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorum::writer::heal::{SplitObstacle, SplitStep, plan_split};
use types::{Membership, NodeName, SegmentMember, Share, ShareCount, Way};

use crate::heal::{candidates_for_shares, send_split_order};
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{
    ClientConfig, ConfigError, HealingEvent, LocateError, LocatedVolume, Maintenance, SegmentStatus,
    ServerList, TakeError, is_complete_copy, probe,
};

/// How often to check the progress, and to repeat the order.
const POLL: Duration = Duration::from_millis(500);
/// How often to check whether the volume's server has gone.
const HOLDER_POLL: Duration = Duration::from_secs(15);
/// How long to wait for the holder to accept the order, and for any further progress.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(60);
const STALL_TIMEOUT: Duration = Duration::from_mins(10);
/// A store of release 0.2.0 needs this part of its size as free space to rewrite its files without the other half.
const COMPACTION_DIVISOR: u64 = 8;

/// Why a volume is not split, or not completely.
#[derive(Debug, thiserror::Error)]
pub enum SplitError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Locate(#[from] LocateError),
    #[error(transparent)]
    Take(#[from] TakeError),
    #[error(transparent)]
    Obstacle(#[from] SplitObstacle),
    #[error("the volume has no content yet; start its server first, or create it again with --shares")]
    Empty,
    #[error("the volume has {0} shares, and shares are never merged; the way back is an export")]
    Fewer(ShareCount),
    #[error(
        "the member on node {0} does not answer or lacks its pages; bring it back, or wait until it is replaced"
    )]
    Unwell(NodeName),
    #[error("node {0} needs a newer quorumd for shares")]
    OldNode(NodeName),
    #[error("the server {0} needs a newer pg_quorum for shares")]
    OldServer(String),
    #[error("node {node} needs {} MB of free space to give up half of its pages", .bytes.div_ceil(1 << 20))]
    NoSpaceToNarrow { node: NodeName, bytes: u64 },
    #[error("the split was taken back by another command")]
    TakenBack,
    #[error("the split is not complete: {0}. The same command continues it")]
    Stalled(String),
}

/// A split that the nodes have room for.
#[derive(Clone, Debug)]
pub struct SplitPlan {
    /// The page members that have yet to be added. Two shares need none.
    pub steps: Vec<SplitStep>,
}

impl SplitPlan {
    /// Plans a split into `count` shares, without sending a request. Spare nodes count if they are among the reports.
    ///
    /// # Errors
    /// The volume has more shares, a member is not ready, or nodes or space are lacking.
    pub fn of(located: &LocatedVolume, count: ShareCount) -> Result<SplitPlan, SplitError> {
        let membership = &located.membership;
        let current = membership.widest_share().count();
        if count < current {
            return Err(SplitError::Fewer(current));
        }
        if count == current {
            return Ok(SplitPlan { steps: Vec::new() });
        }
        if is_empty(located) {
            return Err(SplitError::Empty);
        }
        for member in membership.all_members() {
            let is_parent = member.share.count() < count;
            // An interrupted split has members that are still copying.
            if !membership.is_page_member(member.segment) || (is_parent && member.way == Way::Stays) {
                check_member(located, member, is_parent)?;
            }
        }
        let bytes = |member: &SegmentMember| located.status(member.segment).map_or(0, share_bytes);
        let steps = plan_split(membership, count, &candidates_for_shares(&located.reports), bytes)?;
        Ok(SplitPlan { steps })
    }
}

fn is_empty(located: &LocatedVolume) -> bool {
    located.has_read_quorum() && located.members().all(|(_, status)| status.base.is_none())
}

fn share_bytes(status: &SegmentStatus) -> u64 {
    status.counters.page_store_bytes
}

fn check_member(located: &LocatedVolume, member: &SegmentMember, is_parent: bool) -> Result<(), SplitError> {
    let node = member.node.clone();
    let mut reports = located.reports.iter();
    let answer = reports.find_map(|report| report.status().zip(report.segment(member.segment)));
    let Some((of_node, status)) =
        answer.filter(|(_, status)| is_complete_copy(status) && member.way == Way::Stays)
    else {
        return Err(SplitError::Unwell(node));
    };
    let bytes = share_bytes(status) / COMPACTION_DIVISOR;
    match of_node.room_bytes {
        None => Err(SplitError::OldNode(node)),
        Some(_) if is_parent && of_node.free_bytes < bytes => {
            Err(SplitError::NoSpaceToNarrow { node, bytes })
        }
        Some(_) => Ok(()),
    }
}

/// Like [`crate::locate_volume`], but waits for the spare nodes too.
///
/// # Errors
/// See [`LocateError`].
pub async fn locate_with_spares(config: &ClientConfig) -> Result<LocatedVolume, LocateError> {
    let mut located = locate(config, None, None, WaitFor::All).await?;
    let silent = located.reports.iter().filter(|report| report.outcome.is_err());
    let again = ClientConfig {
        nodes: silent.map(|report| report.address.clone()).collect(),
        volume: Some(located.volume),
        transport: config.transport.clone(),
    };
    for answer in probe(&again).await? {
        let reports = located.reports.iter_mut();
        reports
            .filter(|report| report.address == answer.address)
            .for_each(|report| report.outcome = answer.outcome.clone());
    }
    Ok(located)
}

/// Splits the configured volume into `count` shares, and waits until the members have deleted what they gave up. With the number of the widest
/// share, it takes back the rest of a split.
///
/// `progress` receives lines for people. The volume's next holder continues a split that this call does not complete.
///
/// # Errors
/// See [`SplitError`]. Only [`SplitError::Stalled`], [`SplitError::TakenBack`] and failures to reach the nodes can follow a change.
pub async fn split_volume(
    config: &ClientConfig,
    count: ShareCount,
    progress: &dyn Fn(&str),
) -> Result<(), SplitError> {
    let mut located = locate_with_spares(config).await?;
    let plan = SplitPlan::of(&located, count)?;
    if located.membership.share_count == count
        && (count.is_one() || is_empty(&located) || remaining_work(&located, count).is_none())
    {
        return Ok(());
    }
    let mut config = config.clone().with_members(&located.membership);
    config.volume = Some(located.volume);
    refuse_old_servers(&config).await?;
    let addresses = Vec::from_iter(plan.steps.into_iter().map(|step| step.address));

    let mut maintenance = Maintenance::begin(&config, None).await?;
    let mut holder_checked = Instant::now();
    let (mut is_accepted, mut last, mut progressed) = (false, String::new(), Instant::now());
    loop {
        let aim = located.membership.share_count;
        // A proposal can be lost in a takeover, so the order is repeated until a write quorum has it.
        is_accepted |= aim == count && is_settled(&located);
        if is_accepted && aim < count {
            return Err(SplitError::TakenBack);
        }
        let work = match remaining_work(&located, count) {
            None if is_accepted => return Ok(()),
            Some(work) if is_accepted => work,
            _ => "waiting for the volume's holder to begin".to_owned(),
        };
        if work != last {
            progress(&work);
            (last, progressed) = (work, Instant::now());
        } else if progressed.elapsed() > if is_accepted { STALL_TIMEOUT } else { BEGIN_TIMEOUT } {
            return Err(SplitError::Stalled(format!(
                "{work}; see quorum.healing and the log of its server"
            )));
        }
        let ordered = (!is_accepted).then_some(count);
        // The next round repeats the order.
        drop(
            send_split_order(
                located.volume,
                &located.membership,
                ordered,
                &addresses,
                &config.transport,
            )
            .await,
        );

        tokio::time::sleep(POLL).await;
        maintenance.take_if(|maintenance| maintenance.is_over());
        if let Some(maintenance) = &mut maintenance {
            while let Some(event) = maintenance.healer.next_event() {
                match event {
                    HealingEvent::Step(text) | HealingEvent::Problem(text) => progress(&text),
                }
            }
        } else if holder_checked.elapsed() > HOLDER_POLL {
            maintenance = Maintenance::begin(&config, None).await?;
            holder_checked = Instant::now();
        }
        located = locate(&config, None, None, WaitFor::Most).await?;
    }
}

async fn refuse_old_servers(config: &ClientConfig) -> Result<(), SplitError> {
    let servers = ServerList::locate(config).await?.running_servers().await;
    let servers = servers.map_err(|error| LocateError::TooFewAnswers(vec![error.to_string()]))?;
    match servers.into_iter().find(|server| server.release().is_none()) {
        Some(old) => Err(SplitError::OldServer(old.name)),
        None => Ok(()),
    }
}

fn is_settled(located: &LocatedVolume) -> bool {
    let rank = |segment| located.status(segment)?.membership.as_ref().map(Membership::rank);
    quorum::QuorumSet::of(&located.membership)
        .is_write_quorum(|segment| rank(segment) == Some(located.membership.rank()))
}

/// Describes what a split into `count` shares is waiting for, or returns `None` if it is complete.
fn remaining_work(located: &LocatedVolume, count: ShareCount) -> Option<String> {
    let members = || located.membership.all_members();
    let shares = BTreeSet::from_iter(members().map(|member| member.share));
    // A half that is still being copied is also in its parent.
    let has_parent = |half: Share| shares.iter().any(|other| *other != half && other.covers(half));
    let done = (shares.iter())
        .filter(|share| share.count() >= count && !has_parent(**share))
        .count();
    let is_split = located.membership.widest_share().count() >= count;
    let mut parts = Vec::new();
    for member in members() {
        let SegmentMember { node, share, .. } = member;
        match located.status(member.segment) {
            Some(status) if status.copy_bytes > 0 => parts.push(format!(
                "{node} has copied {} of {} MB for share {share}",
                status.copied_bytes >> 20,
                status.copy_bytes.div_ceil(1 << 20)
            )),
            Some(status) if status.share.is_none() => parts.push(format!("{node} has no pages yet")),
            Some(status) if status.share != Some(*share) || status.is_narrowing => parts.push(format!(
                "{node} gives up the pages outside share {share}, and has {} MB",
                share_bytes(status) >> 20
            )),
            _ if member.way != Way::Stays => parts.push(format!("{node} {}", member.way.name())),
            None if !is_split => parts.push(format!("{node} does not answer")),
            _ => {}
        }
    }
    if !is_split {
        parts.insert(0, format!("{done} of {count} shares"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}
