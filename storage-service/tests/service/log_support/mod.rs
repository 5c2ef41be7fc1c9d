//! A hot log without a segment, and a disk that distinguishes what the kernel remembers from what survives a power
//! failure.

mod machine_disk;
mod slow_disk;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorum::segment::SegmentMeta;
use storage_service::disk::Disk;
use storage_service::log::{
    AppendBatch, Appended, HotLog, LogObserver, LogRecords, LogSettings, OpenLog, Recovered, StoredRecord,
};
use storage_service::segment::{META_FILE_NAME, Segment, SegmentSettings};
use types::{Epoch, History, HistoryEntry, Lsn, SegmentId};
use uuid::Uuid;
use wal::{RawRecord, WalLayout};

use crate::derived_support::{BASE, FACTS};

pub use machine_disk::{MachineDisk, SyncFault};
pub use slow_disk::SlowDisk;

/// The failures and damage that the log has reported.
#[derive(Default)]
struct Observer {
    troubles: Mutex<Vec<String>>,
    failure_delay: Mutex<Duration>,
}

impl LogObserver for Observer {
    fn synced(&self, _scl: Lsn) {}

    fn failed(&self, error: &io::Error) {
        std::thread::sleep(*self.failure_delay.lock());
        self.troubles.lock().push(format!("failed: {error}"));
    }

    fn damaged(&self, error: &io::Error) {
        self.troubles.lock().push(format!("damaged: {error}"));
    }
}

/// The location of a log, and the size of its files.
#[derive(Clone)]
pub struct Place {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub file_bytes: u64,
}

impl Place {
    /// Begins a log at the base.
    pub fn begin(&self, history: &History) -> TestLog {
        let (log, _) = self.open_with(None, &History::default());
        log.hot
            .begin_at(BASE, WalLayout::new(&FACTS), history.clone())
            .unwrap();
        log.run();
        log
    }

    /// Opens a log that was stopped or abandoned, without its writer thread.
    pub fn open(&self, history: &History) -> (TestLog, Recovered) {
        self.open_with(Some(WalLayout::new(&FACTS)), history)
    }

    fn open_with(&self, layout: Option<WalLayout>, history: &History) -> (TestLog, Recovered) {
        let (hot, found) = HotLog::open(OpenLog {
            disk: Arc::clone(&self.disk),
            dir: self.dir.clone(),
            segment: SegmentId(Uuid::from_u128(1)),
            history: history.clone(),
            layout,
            settings: LogSettings {
                file_bytes: self.file_bytes,
                retention_bytes: 0,
                ..LogSettings::default()
            },
        })
        .unwrap();
        (TestLog::of(hot), found)
    }
}

/// An open log, and what it has reported.
pub struct TestLog {
    pub hot: Arc<HotLog>,
    observer: Arc<Observer>,
}

impl TestLog {
    pub fn of(hot: Arc<HotLog>) -> TestLog {
        TestLog {
            hot,
            observer: Arc::default(),
        }
    }

    /// Starts the writer thread. Everything that was appended before goes to the disk in one write.
    pub fn run(&self) {
        let observer = Arc::downgrade(&self.observer);
        self.hot.run("of the test", observer).unwrap();
    }

    /// Appends one frame and waits for the disk. Returns the SCL.
    pub fn append(&self, epoch: Epoch, previous_end: Lsn, records: &[RawRecord]) -> Lsn {
        let appended = self.hot.append(batch(epoch, previous_end, records));
        assert!(matches!(appended, Appended::Queued { .. }), "{appended:?}");
        self.hot.drain()
    }

    /// Returns all records after `previous_end`.
    pub fn read(&self, previous_end: Lsn) -> io::Result<Vec<RawRecord>> {
        let mut records = LogRecords::default();
        self.hot.read_records(previous_end, usize::MAX, &mut records)?;
        let raw = |stored: StoredRecord<'_>| RawRecord {
            start: stored.start,
            end: stored.end,
            bytes: Bytes::copy_from_slice(stored.bytes),
        };
        Ok(records.iter().map(raw).collect())
    }

    /// Makes the observer slow to note a failure.
    pub fn delay_failures(&self, delay: Duration) {
        *self.observer.failure_delay.lock() = delay;
    }

    /// Returns the failures and damage reported so far.
    pub fn troubles(&self) -> Vec<String> {
        self.observer.troubles.lock().clone()
    }
}

impl Drop for TestLog {
    fn drop(&mut self) {
        self.hot.stop();
    }
}

pub fn batch(epoch: Epoch, previous_end: Lsn, records: &[RawRecord]) -> AppendBatch {
    let bytes: Vec<u8> = records.iter().flat_map(|record| record.bytes.to_vec()).collect();
    AppendBatch {
        epoch,
        previous_end,
        end: records.last().map_or(previous_end, |record| record.end),
        gaps: Vec::new(),
        records: Bytes::from(bytes),
        vdl: BASE,
    }
}

pub fn epoch(number: u64) -> Epoch {
    Epoch {
        number,
        writer: Uuid::from_u128(number.into()),
    }
}

pub fn history(entries: &[(u64, Lsn)]) -> History {
    let entry = |&(number, start_lsn)| HistoryEntry {
        epoch: epoch(number),
        start_lsn,
    };
    History::new(entries.iter().map(entry).collect()).unwrap()
}

/// Opens the segment in a directory. Creates it first if there is none.
pub fn open_segment(disk: Arc<dyn Disk>, dir: &Path, settings: SegmentSettings) -> Arc<Segment> {
    if disk.read(&dir.join(META_FILE_NAME)).unwrap().is_none() {
        let meta = SegmentMeta::formatted(settings.node.clone(), SegmentId::random());
        Segment::format(&*disk, dir, &meta).unwrap();
    }
    Segment::open(disk, dir, settings, Duration::ZERO).unwrap()
}
