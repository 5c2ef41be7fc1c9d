//! `pg_wal` after a fresh attach: the segments that the start and the replication slots need, complete from their start.
//!
//! A standby requests WAL from the start of a segment. It must get real bytes, never zeros.

use client::{Attachment, StateError, Transport, read_wal};
use pgdata::{Failure, Layout, Result, write_wal};
use types::Lsn;

/// Writes the WAL from the start of the segment that holds `first` up to `end`; the rest of the last segment
/// is a hole.
pub async fn rebuild(
    layout: &Layout,
    attachment: &Attachment,
    first: Lsn,
    end: Lsn,
    transport: &Transport,
) -> Result<()> {
    let failed = |error: StateError| {
        Failure::new("the storage nodes could not provide the WAL that is needed to start")
            .detail(error.to_string())
            .until_nodes_answer()
    };
    let (_, start) = layout.wal_file(first);
    let mut wal = read_wal(attachment, start, end, transport).map_err(failed)?;
    while let Some(chunk) = wal.next().await.map_err(failed)? {
        write_wal(layout, chunk.lsn, &chunk.wal)?;
    }
    Ok(())
}
