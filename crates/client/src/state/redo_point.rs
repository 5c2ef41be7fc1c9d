//! The position at which a server has to begin to replay the log.

use ::wal::{CheckpointState, Record, WalError, WalLayout, WalSplitter};
use types::Lsn;

use super::{StateError, read_wal};
use crate::{Attachment, Transport};

/// Returns the position from which a server that starts at the checkpoint record at `checkpoint` has to replay the log.
///
/// # Errors
/// The nodes no longer keep the record, or do not answer.
pub async fn redo_point(
    attachment: &Attachment,
    checkpoint: Lsn,
    transport: &Transport,
) -> Result<Lsn, StateError> {
    let end_before = WalLayout::new(&attachment.facts).end_of_records_below(checkpoint);
    let mut records = WalSplitter::new(attachment.facts, end_before);
    let mut wal = read_wal(attachment, records.fed_up_to(), attachment.vdl, transport)?;
    while let Some(chunk) = wal.next().await? {
        records.feed(chunk.wal);
        if let Some(record) = records.next_record()? {
            return Ok(redo_of(&Record::decode(&record, attachment.facts.pg_major)?)?);
        }
    }
    Err(StateError::NoCheckpoint(checkpoint))
}

fn redo_of(record: &Record<'_>) -> Result<Lsn, WalError> {
    let mut state = CheckpointState::default();
    state.track(record)?;
    Ok(state.checkpoint.redo)
}
