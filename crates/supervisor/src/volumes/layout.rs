//! Shows and changes a volume's quota and shares. The nodes have the only copy of both.

use std::num::NonZeroU64;
use std::time::Duration;

use api::{Layout, Problem, ShareCopies};
use client::{LocatedVolume, NodeReport, SplitPlan, set_quota};
use quorum::QuorumSet;
use quorum::shares::ZONES;
use types::{AzName, Membership, SegmentMember, Share, ShareCount, VolumeId};

use super::Volumes;
use crate::decide::growth::Step;

/// How long to wait until the holder of a volume has accepted a split, and how often to check.
const ORDER_TIMEOUT: Duration = Duration::from_mins(2);
const ORDER_POLL: Duration = Duration::from_millis(500);

/// A number of shares that a user has asked for.
#[derive(Clone, Copy, Debug)]
pub struct WantedShares {
    pub count: ShareCount,
    pub without_archive: bool,
}

impl WantedShares {
    /// Reads the fields of a request.
    ///
    /// # Errors
    /// `invalid` if the number is not supported.
    pub fn parse(shares: Option<u32>, without_archive: bool) -> Result<Option<WantedShares>, Problem> {
        let count = shares.map(ShareCount::try_from).transpose();
        let count = count.map_err(|error| Problem::invalid(format!("invalid shares: {error}")))?;
        Ok(count.map(|count| WantedShares {
            count,
            without_archive,
        }))
    }

    /// Checks that the nodes suit a new volume with these shares.
    pub(super) fn check_new_volume(self, reports: &[NodeReport]) -> Result<(), Problem> {
        let count = self.count;
        if count == ShareCount::ONE {
            return Ok(());
        }
        if reports.len() < ZONES * count.get() as usize {
            return Err(Problem::conflict(format!(
                "{count} shares need {count} nodes in each of three zones, but there are {} in all: add nodes",
                reports.len()
            )));
        }
        self.check_archive(all_archive(reports))
    }

    fn check_archive(self, is_archived: bool) -> Result<(), Problem> {
        if is_archived || self.without_archive {
            return Ok(());
        }
        Err(Problem::conflict(
            "with shares, each page has three copies instead of six, so they need an archive: start the nodes with --archive, or accept the risk with --without-archive",
        ))
    }
}

/// Checks the quota of a request, in which 0 stands for none.
///
/// # Errors
/// `invalid` if it is out of range.
pub fn check_quota(quota_bytes: Option<u64>) -> Result<(), Problem> {
    match quota_bytes {
        None | Some(0 | Layout::MIN_QUOTA_BYTES..=Layout::MAX_QUOTA_BYTES) => Ok(()),
        Some(_) => Err(Problem::invalid(
            "invalid quota: expected at least 1MB and less than 8 exabytes, or 0 for none",
        )),
    }
}

/// Spares count, because they may become holders.
fn all_archive(reports: &[NodeReport]) -> bool {
    let mut nodes = reports.iter().filter_map(NodeReport::status);
    nodes.all(|node| node.has_archive == Some(true))
}

/// Whether a share has yet to be split, or an open store still has pages that it has given up.
pub(super) fn is_splitting(located: &LocatedVolume) -> bool {
    let is_wide = |member: &SegmentMember| {
        located.status(member.segment).is_some_and(|status| {
            let is_wider = |store: Share| store != member.share && store.covers(member.share);
            status.is_narrowing || status.share.is_some_and(is_wider)
        })
    };
    located.membership.is_splitting() || located.membership.all_members().any(is_wide)
}

/// Whether every later holder of the volume knows this number of shares.
fn has_accepted(located: &LocatedVolume, count: ShareCount) -> bool {
    let has_count = |membership: &Membership| membership.share_count >= count;
    has_count(&located.membership)
        && QuorumSet::of(&located.membership).is_write_quorum(|segment| {
            let status = located.status(segment);
            status
                .and_then(|it| it.membership.as_ref())
                .is_some_and(has_count)
        })
}

fn activity(located: &LocatedVolume, running: Option<Step>) -> Option<String> {
    let membership = &located.membership;
    let count = membership.share_count;
    let mut text = if membership.is_splitting() {
        Step::Split(count).to_string()
    } else if is_splitting(located) {
        format!(
            "{}: the holders delete the pages that they have given up",
            Step::Split(count)
        )
    } else {
        running?.to_string()
    };
    let (copied, total) = located.holders().fold((0, 0), |(copied, total), (_, status)| {
        (copied + status.copied_bytes, total + status.copy_bytes)
    });
    if total > 0 {
        text += &format!("; {} of {} MB copied", copied >> 20, total.div_ceil(1 << 20));
    }
    Some(text)
}

impl Volumes {
    /// Returns the quota and the shares as of the last survey.
    pub fn layout(&self, volume: VolumeId) -> Option<Layout> {
        let survey = self.0.last_survey.lock().clone()?;
        let located = survey.located.get(&volume)?;
        let shares = located.shares().into_iter().map(|status| ShareCopies {
            share: status.share.to_string(),
            holders: status.holders.iter().map(|it| it.node.to_string()).collect(),
            zones: status.zones,
            bytes: status.bytes,
        });
        let quota = located.quota();
        Some(Layout {
            quota_bytes: quota.map(|quota| quota.limit_bytes.get()),
            quota_used_bytes: quota.and_then(|quota| quota.used_bytes),
            share_count: located.membership.share_count.get(),
            is_splitting: is_splitting(located),
            shares: shares.collect(),
            activity: activity(located, self.0.steps.running(volume)),
            obstacle: self.0.steps.obstacle(volume),
        })
    }

    /// Returns the zones whose loss would stop commits, as of the last survey.
    pub(crate) fn indispensable_zones(&self, volume: VolumeId) -> Vec<AzName> {
        let survey = self.0.last_survey.lock().clone();
        let located = survey.iter().filter_map(|survey| survey.located.get(&volume));
        let zones = located
            .flat_map(|it| QuorumSet::of(&it.membership).indispensable_zones(it.membership.members.iter()));
        zones.cloned().collect()
    }

    /// Returns the quota and the shares as they are now. Opens no segment.
    ///
    /// # Errors
    /// `unavailable` without a read quorum.
    pub async fn current_layout(&self, volume: VolumeId) -> Result<Layout, Problem> {
        self.locate(volume).await?;
        self.layout(volume).ok_or_else(|| too_few_members(volume))
    }

    /// Saves a quota that [`check_quota`] has accepted. This needs no writer, and disturbs none.
    ///
    /// # Errors
    /// `unavailable` without a write quorum. The quota may count anyway.
    pub async fn set_quota(&self, volume: VolumeId, quota_bytes: u64) -> Result<(), Problem> {
        let saved = set_quota(&self.config(Some(volume))?, NonZeroU64::new(quota_bytes)).await;
        saved.map_err(|error| Problem::unavailable(format!("cannot set the quota: {error}")))?;
        self.survey(Duration::ZERO).await.map(drop)
    }

    /// Checks that a volume has these shares, or can be split into them. Changes nothing, and opens no segment.
    ///
    /// # Errors
    /// `conflict` if it has more, or if the split lacks nodes, space or an archive.
    pub async fn check_split(&self, volume: VolumeId, wanted: WantedShares) -> Result<(), Problem> {
        let located = self.locate(volume).await?;
        let present = located.membership.share_count;
        if wanted.count < present {
            return Err(Problem::conflict(format!(
                "the database has {present} shares, and shares are never merged: to get fewer, copy the data into a new database"
            )));
        }
        if wanted.count == present {
            return Ok(());
        }
        if !located.membership.has_shares() {
            let is_exempt = located.members().any(|(_, status)| status.is_archive_exempt);
            wanted.check_archive(!is_exempt && all_archive(&located.reports))?;
        }
        SplitPlan::of(&located, wanted.count)
            .map(drop)
            .map_err(Problem::conflict)
    }

    /// Begins a split that [`Volumes::check_split`] has accepted, and returns when the membership has its aim. From then on, any
    /// supervisor and any writer continue it.
    ///
    /// # Errors
    /// `unavailable` if it has not begun.
    pub async fn begin_split(&self, volume: VolumeId, count: ShareCount) -> Result<(), Problem> {
        let began = tokio::time::Instant::now();
        if has_accepted(&self.locate(volume).await?, count) {
            return Ok(());
        }
        self.start_step(volume, Step::Split(count));
        loop {
            tokio::time::sleep(ORDER_POLL).await;
            let is_over = self.0.steps.running(volume).is_none();
            if self.locate(volume).await.is_ok_and(|it| has_accepted(&it, count)) {
                return Ok(());
            }
            if is_over || began.elapsed() > ORDER_TIMEOUT {
                self.0.steps.cancel(volume);
                let reason = self.0.steps.take_failure(volume);
                return Err(Problem::unavailable(reason.unwrap_or_else(|| {
                    "the split has not begun: it needs all copies complete; see quorumctl doctor".to_owned()
                })));
            }
        }
    }

    async fn locate(&self, volume: VolumeId) -> Result<LocatedVolume, Problem> {
        let survey = self.survey(Duration::ZERO).await?;
        let located = survey.located.get(&volume).filter(|it| it.has_read_quorum());
        located.cloned().ok_or_else(|| too_few_members(volume))
    }
}

fn too_few_members(volume: VolumeId) -> Problem {
    Problem::unavailable(format!("too few storage nodes report volume {volume}"))
}
