//! The hot log: records in the order in which they were received, durable before they are acknowledged.
//!
//! * [`frame`]: the bytes on disk
//! * `hot_log`: append, group fdatasync, cut
//! * `preallocation`: zeros after the last frame
//! * `recover`: which parts of the files count after a restart, and which are damaged
//! * `known`: the frames that need not be read again without a restart
//! * `mend`: repair of damaged places with peers' records
//! * `lost_tail`: the note that the log may have been longer
//! * `read`: records in LSN order, single records, runs for peers
//! * `recycle`: trimmed files as new ones
//! * `share`: files that are shared with clones
//! * `trim`: removal of whole files
//!
//! The log guarantees that every record below the SCL is on disk and is found again. It knows neither who may write
//! (the segment's state machine decides that) nor what the records mean.

pub mod frame;
mod hot_log;
mod known;
mod lost_tail;
mod mend;
mod preallocation;
mod read;
mod recent_syncs;
mod recover;
mod recycle;
mod share;
mod trim;

use bytes::Bytes;
use types::{Epoch, Lsn};
use wal::InRun;

pub use hot_log::{AppendBatch, Appended, HotLog, LogCounters, LogObserver, LogSettings, OpenLog};
pub use known::KnownFrames;
pub use mend::Hole;
pub use recent_syncs::RecentSyncs;
pub use recover::{LogError, Recovered};
pub use share::LogHold;
pub use trim::{DiskPressure, Needs};

/// The place of a record's bytes in the log's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// Number of the file.
    pub file: u32,
    pub offset: u32,
    pub length: u32,
}

/// A record and its place in the log.
#[derive(Clone, Copy, Debug)]
pub struct StoredRecord<'a> {
    /// Position of the first byte.
    pub start: Lsn,
    pub end: Lsn,
    /// As in [`wal::RawRecord`].
    pub bytes: &'a [u8],
    pub position: LogPosition,
}

/// Consecutive records from the log, in the memory that they were read into. There can be millions of them, so they
/// have no reference count each.
#[derive(Default, Debug)]
pub struct LogRecords {
    parts: Vec<Bytes>,
    records: Vec<RecordPlace>,
}

#[derive(Clone, Copy, Debug)]
struct RecordPlace {
    start: Lsn,
    end: Lsn,
    /// Index in the parts. `at` is the offset in that part.
    part: u32,
    at: u32,
    position: LogPosition,
}

impl LogRecords {
    /// Adds the memory of a run's records. Returns the index of its first part, which is needed to add the records
    /// themselves.
    pub fn add_parts(&mut self, parts: &[Bytes]) -> usize {
        let first = self.parts.len();
        self.parts.extend_from_slice(parts);
        first
    }

    /// Adds a record of the run whose parts begin with `first_part`.
    pub fn push(&mut self, first_part: usize, record: &InRun, position: LogPosition) {
        self.records.push(RecordPlace {
            start: record.start,
            end: record.end,
            part: (first_part + record.part) as u32,
            at: record.at as u32,
            position,
        });
    }

    /// Removes all records and releases the log's memory.
    pub fn clear(&mut self) {
        self.parts.clear();
        self.records.clear();
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = StoredRecord<'_>> {
        self.records.iter().map(|place| {
            let at = place.at as usize;
            StoredRecord {
                start: place.start,
                end: place.end,
                bytes: &self.parts[place.part as usize][at..at + place.position.length as usize],
                position: place.position,
            }
        })
    }

    /// Returns the end of the last record, or `None` if there are none.
    pub fn end(&self) -> Option<Lsn> {
        self.records.last().map(|last| last.end)
    }
}

/// Consecutive records of one epoch, in the form in which they are sent over the network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordRun {
    pub epoch: Epoch,
    pub previous_end: Lsn,
    pub end: Lsn,
    pub gaps: Vec<u64>,
    pub records: Bytes,
}

/// The state that the segment publishes after each change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogView {
    pub scl: Lsn,
    /// The highest VDL known under the log's history; it can be above the SCL.
    pub vdl: Lsn,
    /// The lowest LSN that is still read, or [`Lsn::INVALID`] until the epoch's writer has reported it.
    pub pgmrpl: Lsn,
    pub promised: Epoch,
    pub started: Epoch,
}
