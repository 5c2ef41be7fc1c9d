//! What a caller can do about a failed operation.

use archive::ArchiveError;
use client::CloneError;
use quorum::fork::ForkError;

use crate::clone::moment::LogGone;
use crate::past_copy::NoArchive;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureKind {
    /// The present state forbids the operation, and nothing was changed.
    Conflict,
    /// The requested moment is no longer kept.
    NotKept,
    /// The operation may have happened in part. Repeat it.
    Unavailable,
}

/// The error of a [`FailureKind::Conflict`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(pub String);

impl FailureKind {
    pub fn of(error: &anyhow::Error) -> FailureKind {
        let is_too_old = matches!(
            error.downcast_ref(),
            Some(CloneError::NoFork {
                reason: ForkError::TooOld { .. },
                ..
            })
        );
        let is_not_archived = matches!(
            error.downcast_ref(),
            Some(ArchiveError::TooEarly { .. } | ArchiveError::Gap(_))
        );
        if is_too_old || is_not_archived || error.is::<LogGone>() || error.is::<NoArchive>() {
            FailureKind::NotKept
        } else if error.is::<Refusal>() {
            FailureKind::Conflict
        } else {
            FailureKind::Unavailable
        }
    }
}
