//! The check of a volume's archive. The nodes look at it only when they upload, so their reports are compared with a listing.

use std::time::Duration;

use archive::{Archive, ArchiveError, Location, Timestamp};
use client::{ArchiveWatch, LocatedVolume, NodeReport};
use types::{ArchiveReport, VolumeId};

use super::Request;
use super::finding::{Check, Finding};
use crate::archive::health::archive_health;

const LISTING_TIMEOUT: Duration = Duration::from_secs(30);
const GIVE_ACCESS: &str = "run this command where the archive can be read, with --archive-credentials and --archive-key as the nodes have them";
const FIND_IT: &str = "check the mount here and on the nodes; if objects are lost, move the volume's folder away and run quorumctl archive init";

pub async fn examine(located: &LocatedVolume, request: &Request) -> Finding {
    if is_closed_on_archiving_nodes(located) {
        return Finding::ok(
            Check::Archive,
            "the volume was closed with nothing left to archive; not listed",
        );
    }
    let health = archive_health(located);
    if let Some((problem, remedy)) = health.problem.zip(health.remedy) {
        return match health.is_configured {
            Some(_) => Finding::problem(Check::Archive, problem, remedy),
            None => Finding::unknown(Check::Archive, problem, remedy),
        };
    }
    let Some(report) = ArchiveWatch::combine(located.holders().map(|(_, status)| status)) else {
        return Finding::ok(
            Check::Archive,
            "none, as the volume was created with --no-archive",
        );
    };
    if located.members().all(|(_, status)| status.base.is_none()) {
        return Finding::ok(Check::Archive, "the volume has no content yet");
    }
    let unknown = |why: String| {
        Finding::unknown(
            Check::Archive,
            format!("the nodes report no problem, but {why}"),
            GIVE_ACCESS,
        )
    };
    match tokio::time::timeout(LISTING_TIMEOUT, list(located.volume, &report, request)).await {
        Ok(Ok(finding)) => finding,
        Ok(Err(
            error @ (ArchiveError::NoVolume(_) | ArchiveError::Missing(_) | ArchiveError::Damaged { .. }),
        )) => Finding::problem(Check::Archive, error, FIND_IT),
        Ok(Err(error)) => unknown(format!("the archive cannot be read from here: {error}")),
        Err(_) => unknown(format!("{} does not answer", report.url)),
    }
}

/// Closed segments have no report. A node keeps a segment open while its archive is behind.
fn is_closed_on_archiving_nodes(located: &LocatedVolume) -> bool {
    let nodes = located.reports.iter().filter_map(NodeReport::status);
    located.has_read_quorum()
        && located.holders().all(|(_, status)| status.is_closed)
        && nodes
            .filter(|node| !node.segments.is_empty())
            .all(|node| node.has_archive == Some(true))
}

async fn list(volume: VolumeId, report: &ArchiveReport, request: &Request) -> Result<Finding, ArchiveError> {
    let source = &request.archive;
    let location: Location = report
        .url
        .parse()
        .map_err(|why: &str| ArchiveError::Settings(why.to_owned()))?;
    // The URL does not name the store's endpoint, so the provider's default may be the wrong place to ask.
    if matches!(location, Location::Bucket(_)) && source.archive_credentials.is_none() {
        return Err(ArchiveError::Settings(
            "a bucket needs --archive-credentials".to_owned(),
        ));
    }
    let archive = Archive::at(
        &location,
        source.archive_credentials.as_deref(),
        source.archive_key.as_deref(),
    )?
    .open(volume)
    .await?;
    let (listed, shares) = archive.summarize_shares(&archive.inventory().await?).await?;
    let lack = if !archive.may_be(&report.summary) {
        "is not the archive that the nodes have written".to_owned()
    } else if listed.archived_lsn < report.summary.archived_lsn || listed.gaps > 0 {
        "lacks WAL that the nodes have archived".to_owned()
    } else if listed.snapshot_lsn.is_none() {
        match shares.iter().find(|part| part.usable_snapshot().is_none()) {
            Some(part) if !part.share.is_whole() => format!("has no whole snapshot of share {}", part.share),
            _ => "has no whole snapshot".to_owned(),
        }
    } else {
        let verified = match listed.verified_at_us {
            Some(time) => format!("last verified {}", Timestamp(time)),
            None => "content never verified".to_owned(),
        };
        return Ok(Finding::ok(
            Check::Archive,
            format!("complete, {} s behind; {verified}", report.lag.as_secs()),
        ));
    };
    Ok(Finding::problem(
        Check::Archive,
        format!("{} {lack}", report.url),
        FIND_IT,
    ))
}
