//! WAL segment files: their names, and the positions that they hold.

use std::ops::Range;

use crate::{ClusterFacts, Lsn};

/// Returns the name of the file that has the byte at `lsn` (`XLogFileName`, 15.18).
pub fn wal_file_name(timeline: u32, segment_bytes: u64, lsn: Lsn) -> String {
    format!(
        "{timeline:08X}{:08X}{:08X}",
        lsn.0 >> 32,
        (lsn.0 & 0xFFFF_FFFF) / segment_bytes
    )
}

/// Returns the first position of the file with this name, or `None` if this timeline has no such file.
pub fn wal_file_start(timeline: u32, segment_bytes: u64, name: &str) -> Option<Lsn> {
    let number = |digits| u64::from_str_radix(name.get(digits)?, 16).ok();
    let start = Lsn((number(8..16)? << 32).checked_add(number(16..24)?.checked_mul(segment_bytes)?)?);
    (wal_file_name(timeline, segment_bytes, start) == name).then_some(start)
}

impl ClusterFacts {
    pub fn wal_file_name(&self, lsn: Lsn) -> String {
        wal_file_name(self.timeline, self.wal_segment_bytes.into(), lsn)
    }

    /// Returns the WAL segment that has the byte at `lsn`.
    pub fn wal_segment(&self, lsn: Lsn) -> Range<Lsn> {
        let bytes = u64::from(self.wal_segment_bytes);
        let start = lsn.0 - lsn.0 % bytes;
        Lsn(start)..Lsn(start.saturating_add(bytes))
    }

    /// Returns the WAL segment whose file has this name, or `None` if this timeline has no such file.
    pub fn wal_segment_named(&self, name: &str) -> Option<Range<Lsn>> {
        wal_file_start(self.timeline, self.wal_segment_bytes.into(), name)
            .map(|start| self.wal_segment(start))
    }
}
