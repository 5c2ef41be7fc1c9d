//! Compares an archive with its volume. An archive that ends early, or is another one, is sound in itself.

use anyhow::Result;
use archive::{ArchiveError, VolumeArchive};
use operations::archive::health::{report, volume_end};
use operations::archive::source::locate;
use types::Lsn;

use crate::invocation::Invocation;

#[derive(Default)]
pub struct Comparison {
    /// The end of the volume. `None` if it was not compared.
    pub volume_lsn: Option<Lsn>,
    pub problem: Option<String>,
}

/// A volume that is gone, or has moved on to another archive, is not a problem. That is noted on standard error.
pub async fn compare(invocation: &Invocation<'_>, archive: &VolumeArchive) -> Result<Comparison> {
    let skip = |why: &str| {
        eprintln!("quorumctl: the archive is not compared with its volume: {why}");
        Ok(Comparison::default())
    };
    let located = match locate(invocation.context(), archive.identity.volume).await {
        Ok(located) => located,
        Err(error) => return skip(&format!("{error:#}")),
    };
    let Some(volume_lsn) = volume_end(&located) else {
        return skip("too few members answer");
    };
    // Listed after the nodes have answered, so it has all that they have reported.
    let end = archive.inventory().await?.end();
    let problem = match report(&located) {
        Some(report) if report.url != archive.url() => return skip(&format!("the nodes use {}", report.url)),
        Some(report) if !archive.may_be(&report.summary) => {
            Some(ArchiveError::OtherArchive(report.url).to_string())
        }
        Some(report) if end < report.summary.archived_lsn => Some(format!(
            "the archive ends at {end}, but the nodes have archived up to {}: it is an older copy, or has lost objects",
            report.summary.archived_lsn
        )),
        Some(report) if !report.is_overdue => report
            .overdue_share
            .map(|share| format!("the snapshot of share {share} is overdue")),
        report => (end < volume_lsn).then(|| {
            let why = report.and_then(|report| report.problem);
            let why = why.as_deref().unwrap_or("its nodes no longer archive it");
            format!("the archive ends at {end}, but the volume at {volume_lsn}: {why}")
        }),
    };
    Ok(Comparison {
        volume_lsn: Some(volume_lsn),
        problem,
    })
}
