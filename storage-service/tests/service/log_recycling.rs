//! Trimmed log files that become new ones, with their earlier frames still in them.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use storage_service::disk::{Disk, RealDisk, Room};
use storage_service::log::Needs;
use storage_service::log::frame::FILE_HEADER_BYTES;
use types::{History, Lsn, SegmentId};
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, WalWriter, main_fork};
use crate::log_support::{MachineDisk, Place, SyncFault, TestLog, epoch, history};

const FILE_BYTES: u64 = 4096;

/// A log that gets one record in each frame, and what it should contain.
struct Filling {
    place: Place,
    log: TestLog,
    writer: WalWriter,
    records: Vec<RawRecord>,
}

fn one_epoch() -> History {
    history(&[(1, BASE)])
}

fn file(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.log"))
}

impl Filling {
    /// Returns a log whose first file is full, and whose second one has a frame.
    fn new(disk: impl Disk, dir: &Path) -> Filling {
        let place = Place {
            disk: Arc::new(disk),
            dir: dir.to_owned(),
            file_bytes: FILE_BYTES,
        };
        let mut filling = Filling {
            log: place.begin(&one_epoch()),
            place,
            writer: WalWriter::new(FACTS, BASE),
            records: Vec::new(),
        };
        filling.append_until_file(2);
        filling
    }

    /// Returns whether the record is durable.
    fn append(&mut self) -> bool {
        let record = self.writer.heap_insert(main_fork(16384), 0, 1, b"a tuple");
        let scl = self
            .log
            .append(epoch(1), self.log.hot.scl(), std::slice::from_ref(&record));
        let is_durable = scl == record.end;
        self.records.extend(is_durable.then_some(record));
        is_durable
    }

    fn append_until_file(&mut self, number: u64) {
        while self
            .place
            .disk
            .open(&file(&self.place.dir, number), false)
            .is_err()
        {
            assert!(self.append());
        }
    }

    /// Trims all files but the last.
    fn trim(&mut self) {
        assert!(self.try_trim().unwrap() > 0);
    }

    fn try_trim(&mut self) -> io::Result<usize> {
        let own = self.log.hot.scl();
        let needs = Needs {
            own,
            members: own,
            slots: Lsn::MAX,
        };
        let trimmed = self.log.hot.trim(needs);
        let begin = self.log.hot.begin();
        self.records.retain(|record| record.end > begin);
        trimmed
    }

    fn clone_into(&self, dir: &Path) -> io::Result<()> {
        let scl = self.log.hot.scl();
        self.log.hot.link_into(dir, SegmentId::random(), BASE..scl, scl)
    }

    /// Opens the log again after `meanwhile`, and checks that it has all records and no damage.
    fn restart(self, meanwhile: impl FnOnce()) -> Filling {
        drop(self.log);
        meanwhile();
        let (log, found) = self.place.open(&one_epoch());
        assert_eq!((found.damage, log.hot.holes()), (None, Vec::new()));
        assert_eq!(log.read(found.begin).unwrap(), self.records);
        log.run();
        Filling { log, ..self }
    }
}

#[test]
fn a_trimmed_file_becomes_the_next_one_and_its_earlier_frames_never_count() {
    // From a single frame in the recycled file until it is full, and closed.
    for more_frames in 0..35 {
        let dir = tempfile::tempdir().unwrap();
        let mut filling = Filling::new(RealDisk, dir.path());
        // While it is open, no new file can get its inode.
        let first = fs::File::open(file(dir.path(), 1)).unwrap();
        filling.trim();
        filling.append_until_file(3);
        let third = fs::metadata(file(dir.path(), 3)).unwrap();
        assert_eq!(third.ino(), first.metadata().unwrap().ino());
        (0..more_frames).for_each(|_| assert!(filling.append()));
        filling.log.hot.look_for_holes().unwrap();
        assert_eq!(filling.log.hot.holes(), []);
        let mut filling = filling.restart(|| {});
        filling.append_until_file(4);
        filling.restart(|| {});
    }
}

#[test]
fn a_file_that_a_clone_shares_is_not_recycled() {
    let (dir, clone) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut filling = Filling::new(RealDisk, dir.path());
    fs::hard_link(file(dir.path(), 1), file(clone.path(), 1)).unwrap();
    let shared = fs::read(file(clone.path(), 1)).unwrap();
    filling.trim();
    filling.append_until_file(4);
    assert_eq!(fs::read(file(clone.path(), 1)).unwrap(), shared);
}

#[test]
fn a_damaged_frame_in_a_recycled_file_is_a_hole_and_not_the_end() {
    let dir = tempfile::tempdir().unwrap();
    let mut filling = Filling::new(RealDisk, dir.path());
    filling.trim();
    filling.append_until_file(3);
    assert!(filling.append());
    let scl = filling.log.hot.scl();
    drop(filling.log);
    let third = fs::File::options().write(true).open(file(dir.path(), 3)).unwrap();
    third.write_all_at(b"rot", FILE_HEADER_BYTES as u64 + 40).unwrap();
    let (log, found) = filling.place.open(&one_epoch());
    assert_eq!((found.scl, found.damage, log.hot.holes().len()), (scl, None, 1));
}

#[test]
fn a_power_failure_while_a_file_is_recycled_loses_nothing() {
    let faults: [fn(&MachineDisk); 4] = [
        |_| {},
        |disk| disk.fail_next_sync(SyncFault::Pending),
        |disk| disk.fail_next_sync(SyncFault::Forgotten),
        MachineDisk::fail_next_dir_sync,
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let disk = MachineDisk::default();
        let mut filling = Filling::new(disk.clone(), Path::new("/log"));
        filling.trim();
        while filling.log.hot.bytes_on_disk() < FILE_BYTES {
            assert!(filling.append());
        }
        fault(&disk);
        assert_eq!(filling.append(), number == 0);
        filling.restart(|| disk.lose_power());
        assert!(disk.open(Path::new("/log/recycled"), false).is_err());
    }
}

#[test]
fn a_trim_that_fails_halfway_leaves_no_gap_in_the_files() {
    let disk = MachineDisk::default();
    let mut filling = Filling::new(disk.clone(), Path::new("/log"));
    filling.append_until_file(4);
    disk.fail_next_dir_sync();
    filling.try_trim().unwrap_err();
    filling.append_until_file(5);
    assert_eq!(filling.try_trim().unwrap(), 3);
    filling.restart(|| disk.lose_power());
}

#[test]
fn a_recycled_file_that_a_failed_clone_has_cut_does_not_grow_into_the_reserve() {
    let disk = MachineDisk::default();
    let mut filling = Filling::new(disk.clone(), Path::new("/log"));
    filling.trim();
    filling.append_until_file(3);
    disk.fail_next_dir_sync();
    filling.clone_into(Path::new("/clone")).unwrap_err();
    disk.set_room(Room {
        free_bytes: 1 << 20,
        total_bytes: 100 << 30,
    });
    assert!(!filling.append());
}

#[test]
fn a_file_that_a_clone_shares_is_not_written_if_the_next_one_is_lost() {
    let (dir, clone) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let filling = Filling::new(RealDisk, dir.path());
    filling.clone_into(clone.path()).unwrap();
    let shared = fs::read(file(clone.path(), 2)).unwrap();
    let mut filling = filling.restart(|| fs::write(file(dir.path(), 3), [0; FILE_HEADER_BYTES]).unwrap());
    assert!(filling.append());
    assert!(fs::read(file(clone.path(), 2)).unwrap() == shared);
    filling.restart(|| {});
}

#[test]
fn a_disk_that_is_short_of_room_gets_the_recycled_file_back() {
    let disk = MachineDisk::default();
    let mut filling = Filling::new(disk.clone(), Path::new("/log"));
    let names = || disk.list(Path::new("/log")).unwrap().len();
    filling.trim();
    assert_eq!(names(), 2);
    filling.append_until_file(4);
    filling.trim();
    assert_eq!(names(), 2, "only one file is kept");
    disk.set_room(Room {
        free_bytes: 5 << 30,
        total_bytes: 100 << 30,
    });
    let needs = Needs {
        own: BASE,
        members: BASE,
        slots: BASE,
    };
    assert_eq!(filling.log.hot.trim(needs).unwrap(), 0);
    assert_eq!(names(), 1);
}
