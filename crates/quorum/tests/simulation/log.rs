//! A model of the hot log of `storage-service`. A cut changes only the history, so frames that were cut stay on the disk.

use types::{Epoch, History, Lsn};

use crate::volume::BASE;

/// A record with one write of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    pub start: Lsn,
    pub end: Lsn,
    pub write: usize,
}

/// Returns the end of records that begin at the base.
pub fn end_of(records: &[Record]) -> Lsn {
    records.last().map_or(BASE.lsn, |record| record.end)
}

pub fn between(records: &[Record], from: Lsn, until: Lsn) -> &[Record] {
    let below = up_to(records, until);
    &below[below.partition_point(|record| record.start < from)..]
}

pub fn up_to(records: &[Record], until: Lsn) -> &[Record] {
    &records[..records.partition_point(|record| record.end <= until)]
}

/// At least one record, all of one epoch.
#[derive(Clone, Debug)]
pub struct Frame {
    pub epoch: Epoch,
    pub vdl: Lsn,
    pub records: Vec<Record>,
}

/// The outcome of an append to the log.
#[derive(PartialEq, Eq, Debug)]
pub enum Appended {
    Queued,
    Known,
    Gap,
    Malformed,
}

#[derive(Default)]
pub struct Log {
    pub history: History,
    /// The log below this was trimmed or never here. Only checkers look at such records.
    pub begin: Lsn,
    pub scl: Lsn,
    /// The synced records that count, from where the log was begun.
    pub records: Vec<Record>,
    synced: Vec<Frame>,
    queue: Vec<Frame>,
}

impl Log {
    pub fn begin_at(&mut self, lsn: Lsn) {
        let history = std::mem::take(&mut self.history);
        *self = Log {
            history,
            begin: lsn,
            scl: lsn,
            ..Log::default()
        };
    }

    pub fn received_end(&self) -> Lsn {
        self.queue.last().map_or(self.scl, |frame| end_of(&frame.records))
    }

    /// Models `HotLog::append`.
    pub fn append(&mut self, mut frame: Frame) -> Appended {
        let (received, end) = (self.received_end(), end_of(&frame.records));
        if end <= received {
            return Appended::Known;
        }
        if frame.records[0].start > received {
            return Appended::Gap;
        }
        frame.records.retain(|record| record.end > received);
        if frame.records[0].start != received
            || self.history.epoch_at(received) != Some(frame.epoch)
            || self.history.end_of(frame.epoch) < Some(end)
        {
            return Appended::Malformed;
        }
        self.queue.push(frame);
        Appended::Queued
    }

    pub fn sync(&mut self) {
        self.scl = self.received_end();
        self.records
            .extend(self.queue.iter().flat_map(|frame| &frame.records));
        self.synced.append(&mut self.queue);
    }

    pub fn cut(&mut self, to: Lsn) {
        self.scl = self.scl.min(to);
        self.records.retain(|record| record.end <= to);
    }

    pub fn unsynced_frames(&self) -> usize {
        self.queue.len()
    }

    /// Reads the frames as `log/recover.rs` does, after a power failure that has left `survivors` of the unsynced frames
    /// whole and torn the next. A frame counts only where the history gives its epoch. Returns the highest VDL in them.
    pub fn recover(&mut self, survivors: usize) -> Lsn {
        self.queue.truncate(survivors);
        self.synced.append(&mut self.queue);
        // Trimmed frames are gone, and the history may no longer have their epochs.
        self.synced.retain(|frame| end_of(&frame.records) > self.begin);
        self.records.retain(|record| record.end <= self.begin);
        self.scl = self.begin;
        let mut vdl = Lsn::INVALID;
        for frame in &self.synced {
            let start = frame.records[0].start;
            if self.history.epoch_at(start) != Some(frame.epoch) {
                continue;
            }
            assert!(start <= self.scl, "a hole: {frame:?} after {}", self.scl);
            let until = self
                .history
                .end_of(frame.epoch)
                .expect("the epoch is in the history");
            self.records.extend(between(&frame.records, self.scl, until));
            self.scl = self.records.last().map_or(self.scl, |record| record.end);
            vdl = vdl.max(frame.vdl);
        }
        vdl
    }
}
