//! Conversions for reports on the archive, and for `Admin.RestoreSegment`.

use std::time::Duration;

use types::{
    ArchiveReport, ArchiveSummary, ArchivedShare, ArchivedSnapshot, Lsn, Membership, Share, ShareListing,
    VolumeId, VolumeName,
};

use super::{WireError, uuid_from_wire, uuid_to_wire};
use crate::v1;
use crate::v1::restore_request::Step;

/// A request to restore a segment. The token is left out, so that it is never logged.
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
    pub system_identifier: u64,
    /// Selects one of the node's archives.
    pub url: String,
    pub original: VolumeId,
    pub snapshot: String,
    /// The end of the last record to restore.
    pub end: Lsn,
    /// Whether the new volume will be deleted again, and so is not archived.
    pub is_drill: bool,
    pub step: RestoreStep,
}

/// The part of a restore that a request is for.
#[derive(Clone, Debug)]
pub enum RestoreStep {
    /// Copy pages and log from the archive.
    Fetch,
    /// Make them a segment, and index the log.
    Complete(Membership),
    /// Remove what was fetched.
    Discard,
}

impl TryFrom<v1::RestoreRequest> for RestoreRequest {
    type Error = WireError;

    fn try_from(wire: v1::RestoreRequest) -> Result<RestoreRequest, WireError> {
        Ok(RestoreRequest {
            volume: VolumeId(uuid_from_wire(&wire.volume, "the volume")?),
            name: wire.name.map(VolumeName::try_from).transpose()?,
            original: VolumeId(uuid_from_wire(&wire.original, "the original")?),
            end: Lsn(wire.end_lsn),
            system_identifier: wire.system_identifier,
            url: wire.url,
            snapshot: wire.snapshot,
            is_drill: wire.is_drill,
            step: match wire.step {
                None => RestoreStep::Fetch,
                Some(Step::Complete(membership)) => RestoreStep::Complete(membership.try_into()?),
                Some(Step::Discard(_)) => RestoreStep::Discard,
            },
        })
    }
}

impl From<RestoreRequest> for v1::RestoreRequest {
    fn from(request: RestoreRequest) -> v1::RestoreRequest {
        v1::RestoreRequest {
            volume: uuid_to_wire(request.volume.0),
            name: request.name.map(|name| name.to_string()),
            original: uuid_to_wire(request.original.0),
            original_token: None,
            end_lsn: request.end.0,
            system_identifier: request.system_identifier,
            url: request.url,
            snapshot: request.snapshot,
            is_drill: request.is_drill,
            step: match request.step {
                RestoreStep::Fetch => None,
                RestoreStep::Complete(membership) => Some(Step::Complete(membership.into())),
                RestoreStep::Discard => Some(Step::Discard(true)),
            },
        }
    }
}

/// Returns `None` for a share that this release does not know.
fn share_from_wire(wire: v1::ArchivedShare) -> Option<ArchivedShare> {
    let snapshot = wire.snapshot.and_then(|snapshot| {
        Some(ArchivedSnapshot {
            share: Share::from_number(snapshot.share)?,
            lsn: Lsn(snapshot.lsn),
            at_us: snapshot.at_us,
            reaches_end: snapshot.reaches_end,
        })
    });
    Some(ArchivedShare {
        share: Share::from_number(wire.share)?,
        oldest_restore_time_us: wire.oldest_restore_time_us,
        snapshot,
    })
}

fn share_to_wire(share: ArchivedShare) -> v1::ArchivedShare {
    v1::ArchivedShare {
        share: share.share.number().into(),
        oldest_restore_time_us: share.oldest_restore_time_us,
        snapshot: share.snapshot.map(|snapshot| v1::archived_share::Snapshot {
            share: snapshot.share.number().into(),
            lsn: snapshot.lsn.0,
            at_us: snapshot.at_us,
            reaches_end: snapshot.reaches_end,
        }),
    }
}

impl From<v1::ArchiveReport> for ArchiveReport {
    fn from(wire: v1::ArchiveReport) -> ArchiveReport {
        ArchiveReport {
            url: wire.url,
            revision: wire.revision,
            can_upload: wire.can_upload,
            continues_archive: wire.continues_archive,
            problem: wire.problem,
            is_overdue: wire.is_overdue,
            listing: ShareListing {
                revision: wire.listing_revision,
                shares: wire.shares.into_iter().filter_map(share_from_wire).collect(),
            },
            snapshot_share: wire.snapshot_share.and_then(Share::from_number),
            overdue_share: wire.overdue_share.and_then(Share::from_number),
            lag: Duration::from_millis(wire.lag_ms),
            summary: ArchiveSummary {
                archived_lsn: Lsn(wire.archived_lsn),
                snapshot_lsn: wire.snapshot_lsn.map(Lsn),
                archived_at_us: wire.archived_at_us,
                oldest_restore_time_us: wire.oldest_restore_time_us,
                snapshot_at_us: wire.snapshot_at_us,
                verified_at_us: wire.verified_at_us,
                bytes: wire.bytes,
                gaps: wire.gaps,
                archive_id: uuid_from_wire(&wire.archive_id, "the archive").ok(),
            },
        }
    }
}

impl From<ArchiveReport> for v1::ArchiveReport {
    fn from(report: ArchiveReport) -> v1::ArchiveReport {
        let summary = report.summary;
        v1::ArchiveReport {
            url: report.url,
            revision: report.revision,
            can_upload: report.can_upload,
            continues_archive: report.continues_archive,
            problem: report.problem,
            lag_ms: report.lag.as_millis() as u64,
            archived_lsn: summary.archived_lsn.0,
            snapshot_lsn: summary.snapshot_lsn.map(|lsn| lsn.0),
            archived_at_us: summary.archived_at_us,
            oldest_restore_time_us: summary.oldest_restore_time_us,
            snapshot_at_us: summary.snapshot_at_us,
            verified_at_us: summary.verified_at_us,
            bytes: summary.bytes,
            gaps: summary.gaps,
            archive_id: summary.archive_id.map(uuid_to_wire).unwrap_or_default(),
            is_overdue: report.is_overdue,
            listing_revision: report.listing.revision,
            shares: report.listing.shares.into_iter().map(share_to_wire).collect(),
            snapshot_share: report.snapshot_share.map(|share| share.number().into()),
            overdue_share: report.overdue_share.map(|share| share.number().into()),
        }
    }
}
