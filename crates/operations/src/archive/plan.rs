//! Plans a restore. An idle volume archives nothing, so only its nodes know that it has no commit up to a later time.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use archive::{ArchiveError, RestorePlan, Target, Timestamp, VolumeArchive};
use types::{Lsn, ShareCount};

use super::health::{report, volume_end};
use super::progress::Progress;
use super::source::{locate, report_of_nodes};
use crate::Context;
use crate::clone::moment::{FollowerBehind, has_heard_source};

/// How long to wait for the volume's last WAL to be archived.
const ARCHIVING_TIMEOUT: Duration = Duration::from_mins(2);

/// Returns a plan for each share. Without a `count`, the archive determines it.
pub async fn plan(
    context: Context<'_>,
    archive: &VolumeArchive,
    target: Target,
    count: Option<ShareCount>,
) -> Result<Vec<RestorePlan>> {
    let (checking, volume) = (
        Progress::new(context, "checking the WAL"),
        archive.identity.volume,
    );
    let progress = |done, total| checking.report(done, total);
    let now = Timestamp::now();
    let plan = archive.plan_shares(target, Lsn::MAX, count, &progress).await;
    let (too_late, time) = match (plan, target) {
        (Err(error @ ArchiveError::TooLate { .. }), Target::Time(time)) if time <= now => (error, time),
        (plan, _) => return Ok(plan?),
    };
    let of_volume = context.with_volume(volume);
    let Ok(has_heard) = async { has_heard_source(&of_volume.config()?, time).await }.await else {
        return Err(too_late.into());
    };
    ensure!(has_heard, FollowerBehind(time));
    let located = locate(context, volume).await.ok();
    let Some(end) = located.as_ref().and_then(volume_end) else {
        return Err(too_late.into());
    };
    let report = located.as_ref().and_then(report);
    if report.is_some_and(|report| report.url == archive.url() && report.summary.archived_lsn < end) {
        context.progress(format!("waiting until the WAL up to {end} is archived"));
        report_of_nodes(of_volume, Some(ARCHIVING_TIMEOUT))
            .await
            .context(too_late)?;
    }
    Ok(archive.plan_shares(target, end, count, &progress).await?)
}
