//! Errors of the archive.

use std::ops::Range;

use types::{Lsn, Share, ShareCount, VolumeId};

use crate::Timestamp;

pub type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// The reason why the archive cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("{0}")]
    Settings(String),
    #[error("the archive {0} does not accept the credentials")]
    Denied(String),
    #[error("the archive {0} does not exist: create the bucket or folder, or mount it")]
    NoStore(String),
    /// The request may have taken effect.
    #[error("a request to the archive has failed: {0}")]
    Request(String),
    #[error(transparent)]
    Disk(#[from] std::io::Error),
    #[error("the archive has no volume {0}")]
    NoVolume(VolumeId),
    #[error(
        "the folder {volume} of the archive belongs to another volume, with system identifier {system_identifier}: move it away, or use another archive"
    )]
    OtherVolume {
        volume: VolumeId,
        system_identifier: u64,
    },
    #[error(
        "the volume's archive is encrypted with the key {0}, and cannot be used without it: name its file with --archive-key"
    )]
    KeyNeeded(String),
    #[error(
        "{0} is not the archive in which the volume's backup was begun: mount that one, or if it is lost, run `quorumctl archive init`"
    )]
    OtherArchive(String),
    #[error("the volume's archive is not encrypted: leave out --archive-key, or use another archive")]
    NotEncrypted,
    #[error("the object {0} is missing from the archive")]
    Missing(String),
    #[error("the object {name} of the archive is damaged: {problem}")]
    Damaged { name: String, problem: String },
    #[error("the archive has no snapshot of the volume yet")]
    NoSnapshot,
    #[error("the archive has no snapshot of share {0} yet")]
    NoSnapshotOf(Share),
    #[error(
        "the archive has that moment only in {0} shares, and shares are never merged: restore it with --shares {0}"
    )]
    TooFewShares(ShareCount),
    #[error("the archive has a gap: it lacks the WAL from {} to {}", .0.start, .0.end)]
    Gap(Range<Lsn>),
    #[error("the target is before the first snapshot: the earliest possible one is {time}, or LSN {lsn}")]
    TooEarly { time: Timestamp, lsn: Lsn },
    #[error(
        "the target is after the archived WAL, which ends at LSN {lsn} and has no transaction after {time}: wait for more WAL, or leave out the target to restore all of it"
    )]
    TooLate { time: Timestamp, lsn: Lsn },
    #[error(
        "nothing is deleted from the archive, because its clock and the node's are {minutes} minutes apart"
    )]
    Clock { minutes: u64 },
}

impl ArchiveError {
    /// Whether the same work may succeed once the store or the disk is in order again.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Denied(_) | Self::NoStore(_) | Self::Request(_) | Self::Disk(_) | Self::Clock { .. } => {
                true
            }
            Self::Settings(_)
            | Self::NoVolume(_)
            | Self::OtherVolume { .. }
            | Self::OtherArchive(_)
            | Self::KeyNeeded(_)
            | Self::NotEncrypted
            | Self::Missing(_)
            | Self::Damaged { .. }
            | Self::NoSnapshot
            | Self::NoSnapshotOf(_)
            | Self::TooFewShares(_)
            | Self::Gap(_)
            | Self::TooEarly { .. }
            | Self::TooLate { .. } => false,
        }
    }

    pub(crate) fn damaged(name: &str, problem: impl ToString) -> ArchiveError {
        ArchiveError::Damaged {
            name: name.to_owned(),
            problem: problem.to_string(),
        }
    }
}
