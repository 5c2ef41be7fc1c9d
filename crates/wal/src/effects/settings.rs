//! Effects of XLOG records that change more than counters.

use types::SlruKind;

use crate::format::kind::xlog;
use crate::format::settings::Parameters;
use crate::slru::{SlruRange, SlruTruncation};
use crate::{Record, RedoContext, WalError};

use super::{Effects, MetaChange};

/// `xlog_redo`, 15.18. Counters and checkpoints are handled by [`crate::CheckpointState`].
pub(super) fn add(record: &Record<'_>, ctx: &RedoContext, effects: &mut Effects) -> Result<(), WalError> {
    if record.kind() == xlog::PARAMETER_CHANGE {
        let new = Parameters::parse(&mut record.main_reader())?;
        // CommitTsParameterChange, DeactivateCommitTs.
        if ctx.track_commit_timestamp && !new.track_commit_timestamp {
            effects.meta.push(MetaChange::SlruTruncated(SlruTruncation {
                kind: SlruKind::CommitTs,
                range: SlruRange::All,
            }));
        }
    }
    Ok(())
}
