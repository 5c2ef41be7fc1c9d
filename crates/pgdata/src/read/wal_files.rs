//! Reads the files in `pg_wal`.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use types::Lsn;

use crate::{Failure, Layout, Result};

/// The maximum size of a piece. The size of every WAL segment is a multiple of it.
const PIECE_BYTES: u64 = 1 << 20;

/// Visits the bytes of a range of WAL in order, each piece with its start.
pub(crate) fn for_each_wal_piece(
    layout: &Layout,
    range: Range<Lsn>,
    mut visit: impl FnMut(Lsn, Bytes) -> Result<()>,
) -> Result<()> {
    let mut at = range.start;
    while at < range.end {
        let bytes = range.end.bytes_since(at).min(PIECE_BYTES - at.0 % PIECE_BYTES);
        let (path, segment_start) = layout.wal_file(at);
        let mut piece = vec![0; bytes as usize];
        File::open(&path)
            .and_then(|file| file.read_exact_at(&mut piece, at.bytes_since(segment_start)))
            .map_err(Failure::file("read", &path))?;
        visit(at, piece.into())?;
        at = at + bytes;
    }
    Ok(())
}
