//! Plans a restore. An idle volume archives nothing, so only its nodes know that it has no commit up to a later time.

use std::time::Duration;

use anyhow::{Context, Result};
use archive::{ArchiveError, RestorePlan, Target, Timestamp, VolumeArchive};
use types::{Lsn, ShareCount};

use super::health::{report, volume_end};
use super::progress::Progress;
use super::source::locate;
use super::status::report_of_nodes;
use crate::invocation::Invocation;

/// How long to wait for the volume's last WAL to be archived.
const ARCHIVING_TIMEOUT: Duration = Duration::from_mins(2);

/// Returns a plan for each share. Without a `count`, the archive determines it.
pub async fn plan(
    invocation: &Invocation<'_>,
    archive: &VolumeArchive,
    target: Target,
    count: Option<ShareCount>,
) -> Result<Vec<RestorePlan>> {
    let (checking, volume) = (Progress::new("checking the WAL"), archive.identity.volume);
    let progress = |done, total| checking.report(done, total);
    let is_past = matches!(target, Target::Time(time) if time <= Timestamp::now());
    let too_late = match archive.plan_shares(target, Lsn::MAX, count, &progress).await {
        Err(error @ ArchiveError::TooLate { .. }) if is_past => error,
        plan => return Ok(plan?),
    };
    let located = locate(invocation, volume).await.ok();
    let Some(end) = located.as_ref().and_then(volume_end) else {
        return Err(too_late.into());
    };
    let report = located.as_ref().and_then(report);
    if report.is_some_and(|report| report.url == archive.url() && report.summary.archived_lsn < end) {
        eprintln!("waiting until the WAL up to {end} is archived");
        let of_volume = Invocation {
            volume: Some(volume),
            ..invocation.clone()
        };
        report_of_nodes(&of_volume, Some(ARCHIVING_TIMEOUT))
            .await
            .context(too_late)?;
    }
    Ok(archive.plan_shares(target, end, count, &progress).await?)
}
