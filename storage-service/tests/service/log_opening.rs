//! How much of a log is kept and read when it opens, and blocks that cannot be read then.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use storage_service::disk::{Disk, DiskFile, RealDisk};
use storage_service::log::{HotLog, KnownFrames, LogRecords, LogSettings, Needs, OpenLog};
use types::{History, Lsn, SegmentId};
use uuid::Uuid;
use wal::{RawRecord, WalLayout};

use crate::derived_support::{BASE, FACTS, WalWriter, main_fork};
use crate::log_support::{Place, batch, epoch, history};

/// A disk or a file that counts the bytes that are read, and cannot read one offset.
struct Watched<T> {
    inner: T,
    read_bytes: Arc<AtomicU64>,
    bad_offset: u64,
}

impl Disk for Watched<RealDisk> {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Watched {
            inner: self.inner.open(path, create)?,
            read_bytes: Arc::clone(&self.read_bytes),
            bad_offset: self.bad_offset,
        }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn rename(&self, path: &Path, new_path: &Path) -> io::Result<()> {
        self.inner.rename(path, new_path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.inner.read(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.inner.replace(path, content)
    }
}

impl DiskFile for Watched<Arc<dyn DiskFile>> {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.inner.write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.inner.set_len(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if (offset..offset + buffer.len() as u64).contains(&self.bad_offset) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        self.read_bytes.fetch_add(buffer.len() as u64, Ordering::Relaxed);
        self.inner.read_at(buffer, offset)
    }
}

/// A stopped log in which each record has its own epoch.
struct Written {
    dir: tempfile::TempDir,
    history: History,
    records: Vec<RawRecord>,
    bytes: u64,
}

impl Written {
    fn new(count: u32, file_bytes: u64) -> Written {
        let mut writer = WalWriter::new(FACTS, BASE);
        let records =
            Vec::from_iter((0..count).map(|block| writer.heap_insert(main_fork(16384), block, 1, &[7; 200])));
        let starts =
            Vec::from_iter((1..).zip([BASE].into_iter().chain(records.iter().map(|record| record.end))));
        let (dir, history) = (tempfile::tempdir_in("/dev/shm").unwrap(), history(&starts));
        let log = Place {
            disk: Arc::new(RealDisk),
            dir: dir.path().to_owned(),
            file_bytes,
        }
        .begin(&history);
        for ((number, start), record) in starts.into_iter().zip(records.chunks(1)) {
            log.append(epoch(number), start, record);
        }
        Written {
            bytes: log.hot.bytes_on_disk(),
            dir,
            history,
            records,
        }
    }

    fn end(&self) -> Lsn {
        self.records.last().unwrap().end
    }

    /// Returns the log, and the bytes that were read to open it.
    fn open(&self, needed_from: Lsn, bad_offset: u64) -> (Arc<HotLog>, u64) {
        self.open_known(needed_from, bad_offset, &KnownFrames::default())
    }

    fn open_known(&self, needed_from: Lsn, bad_offset: u64, known: &KnownFrames) -> (Arc<HotLog>, u64) {
        let read_bytes = Arc::new(AtomicU64::new(0));
        let open = OpenLog {
            disk: Arc::new(Watched {
                inner: RealDisk,
                read_bytes: Arc::clone(&read_bytes),
                bad_offset,
            }),
            dir: self.dir.path().to_owned(),
            segment: SegmentId(Uuid::from_u128(1)),
            history: self.history.clone(),
            layout: Some(WalLayout::new(&FACTS)),
            settings: LogSettings::default(),
        };
        let (log, found) = HotLog::open_known(open, needed_from..self.end(), known).unwrap();
        assert_eq!(found.damage, None);
        (log, read_bytes.load(Ordering::Relaxed))
    }
}

#[test]
fn log_that_is_only_retained_is_verified_when_it_is_read_and_not_when_it_is_opened() {
    let written = Written::new(1000, 16 << 10);
    let file = RealDisk
        .open(&written.dir.path().join("0000000000000002.log"), false)
        .unwrap();
    file.set_len(file.size().unwrap() + 300).unwrap();
    let (log, read_bytes) = written.open(written.records[990].end, u64::MAX);
    assert!(
        read_bytes < written.bytes / 5,
        "{read_bytes} of {}",
        written.bytes
    );
    assert_eq!((log.begin(), log.scl()), (BASE, written.end()));
    let mut found = LogRecords::default();
    log.read_records(written.records[9].end, usize::MAX, &mut found)
        .unwrap();
    assert!(
        found
            .iter()
            .map(|record| record.bytes)
            .eq(written.records[10..].iter().map(|record| &record.bytes[..]))
    );

    file.write_at(&vec![0; 16 << 10], 64).unwrap();
    let error = log.read_records(BASE, usize::MAX, &mut found).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn the_rest_of_a_retained_file_stays_readable_when_its_damage_is_given_up() {
    let written = Written::new(1000, 16 << 10);
    let (log, _) = written.open(written.records[990].end, u64::MAX);
    let file = RealDisk
        .open(&written.dir.path().join("0000000000000002.log"), false)
        .unwrap();
    file.write_at(&[0xA5; 8], 4000).unwrap();
    log.look_for_holes().unwrap();
    log.give_up_holes_below(written.records[990].end);
    assert!(log.begin() > BASE && log.holes().is_empty());
    let mut found = LogRecords::default();
    log.read_records(log.begin(), usize::MAX, &mut found).unwrap();
    assert_eq!(
        found.iter().count(),
        written
            .records
            .iter()
            .filter(|record| record.end > log.begin())
            .count()
    );
}

#[test]
fn log_of_many_epochs_ago_is_kept_only_if_it_is_needed() {
    let written = Written::new(1000, 16 << 10);
    let (log, _) = written.open(Lsn::INVALID, u64::MAX);
    let trim = |members, slots| {
        log.trim(Needs {
            own: written.end(),
            members,
            slots,
        })
        .unwrap()
    };
    assert_eq!([trim(BASE, Lsn::MAX), trim(Lsn::MAX, BASE)], [0, 0]);
    trim(Lsn::MAX, Lsn::MAX);
    assert!(
        (written.records[784].end..written.records[884].end).contains(&log.history_needed_from().unwrap())
    );
}

#[test]
fn a_file_of_many_epochs_is_closed_before_it_is_full() {
    let written = Written::new(600, 1 << 20);
    for _ in 0..2 {
        let (log, _) = written.open(Lsn::INVALID, u64::MAX);
        log.trim(Needs {
            own: BASE,
            members: BASE,
            slots: BASE,
        })
        .unwrap();
        assert_eq!(
            (RealDisk.list(written.dir.path()).unwrap().len(), log.scl()),
            (2, written.end())
        );
    }
}

#[test]
fn an_unreadable_last_block_is_not_taken_for_a_torn_write_even_after_another_restart() {
    let written = Written::new(30, 1 << 20);
    assert!(!written.open(Lsn::INVALID, u64::MAX).0.is_tail_lost());
    for bad_offset in [written.bytes - 1, u64::MAX] {
        let (log, _) = written.open(Lsn::INVALID, bad_offset);
        assert!(log.scl() < written.end() && log.is_tail_lost());
    }
}

fn assert_has(log: &HotLog, records: &[RawRecord]) {
    assert_eq!((log.begin(), log.scl()), (BASE, records.last().unwrap().end));
    for skipped in (1..records.len()).step_by(97) {
        let mut found = LogRecords::default();
        log.read_records(records[skipped - 1].end, usize::MAX, &mut found)
            .unwrap();
        assert!(
            found
                .iter()
                .map(|record| record.bytes)
                .eq(records[skipped..].iter().map(|record| &record.bytes[..]))
        );
    }
}

#[test]
fn known_frames_are_not_read_again_and_count_only_as_far_as_the_history_has_them() {
    let mut written = Written::new(3000, 400 << 10);
    let mut known = written.open(Lsn::INVALID, u64::MAX).0.known_frames(Lsn::MAX);
    for _ in 0..2 {
        let (log, read_bytes) = written.open_known(Lsn::INVALID, u64::MAX, &known);
        assert!(
            read_bytes < written.bytes / 2,
            "{read_bytes} of {}",
            written.bytes
        );
        assert_has(&log, &written.records);
        known = log.known_frames(Lsn::MAX);
    }
    written.records.truncate(1500);
    written.history = written.history.prefix(1500);
    assert_has(
        &written.open_known(Lsn::INVALID, u64::MAX, &known).0,
        &written.records,
    );
}

/// Recovery writes the last group of frames again, which here begins in the part that it has not read.
#[test]
fn known_frames_of_the_last_group_stay_intact() {
    let mut written = Written::new(1, 4 << 20);
    let mut writer = WalWriter::new(FACTS, written.end());
    written.history = written.history.prefix(1);
    let place = Place {
        disk: Arc::new(RealDisk),
        dir: written.dir.path().to_owned(),
        file_bytes: 4 << 20,
    };
    let (log, _) = place.open(&written.history);
    for block in 1..1000 {
        let record = [writer.heap_insert(main_fork(16384), block, 1, &[7; 200])];
        log.hot.append(batch(epoch(1), written.end(), &record));
        written.records.extend(record);
    }
    log.run();
    assert_eq!(log.hot.drain(), written.end());
    log.hot.stop();
    log.hot.cut_unused_tail().unwrap();
    let (log, read_bytes) = written.open_known(Lsn::INVALID, u64::MAX, &log.hot.known_frames(Lsn::MAX));
    assert!(read_bytes < log.bytes_on_disk() / 2);
    assert_has(&written.open(Lsn::INVALID, u64::MAX).0, &written.records);
}
