//! Random lives of a log. Each opening with known frames is compared with a full opening of a copy, and with the appended records.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use storage_service::disk::RealDisk;
use storage_service::log::{Appended, HotLog, KnownFrames, LogSettings, Needs, OpenLog};
use tempfile::TempDir;
use testkit::Random;
use types::{Lsn, SegmentId};
use uuid::Uuid;
use wal::{RawRecord, WalLayout};

use crate::derived_support::{BASE, FACTS, WalWriter, main_fork};
use crate::log_support::{Place, TestLog, batch, epoch, history};

const SEGMENT: SegmentId = SegmentId(Uuid::from_u128(1));
const STEPS: usize = 40;

struct Life {
    random: Random,
    log: TestLog,
    dir: TempDir,
    file_bytes: u64,
    epochs: Vec<(u64, Lsn)>,
    /// The records that count and have not been trimmed.
    records: Vec<RawRecord>,
    begin: Lsn,
}

fn scratch() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

fn place(dir: &TempDir, file_bytes: u64) -> Place {
    Place {
        disk: Arc::new(RealDisk),
        dir: dir.path().to_owned(),
        file_bytes,
    }
}

fn files(dir: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let entries = fs::read_dir(dir).unwrap().flatten();
    entries
        .map(|entry| (entry.file_name(), fs::read(entry.path()).unwrap()))
        .collect()
}

impl Life {
    fn end(&self) -> Lsn {
        self.records.last().map_or(self.begin, |record| record.end)
    }

    fn any_end(&mut self) -> Lsn {
        if self.records.is_empty() || self.random.chance(20) {
            return self.begin;
        }
        self.records[self.random.below(self.records.len())].end
    }

    fn append(&mut self) {
        let (mut writer, number) = (WalWriter::new(FACTS, self.end()), self.epochs.last().unwrap().0);
        for _ in 0..=self.random.below(30) {
            let row = vec![self.random.bits() as u8; 1 + self.random.below(7000)];
            let frame = Vec::from_iter(
                (0..=self.random.below(5)).map(|_| writer.heap_insert(main_fork(16384), 0, 1, &row)),
            );
            let appended = self.log.hot.append(batch(epoch(number), self.end(), &frame));
            assert!(matches!(appended, Appended::Queued { .. }), "{appended:?}");
            self.records.extend(frame);
            if self.random.chance(20) {
                self.log.hot.drain();
            }
        }
        assert_eq!(self.log.hot.drain(), self.end());
    }

    /// Begins the next epoch at the end of the log, at its start, or after any record, which may be inside a frame.
    fn choose_epoch(&mut self) -> Lsn {
        let at = if self.random.chance(30) {
            self.end()
        } else {
            self.any_end()
        };
        let number = self.epochs.last().unwrap().0 + 1;
        self.epochs.retain(|(_, start)| *start <= at);
        self.epochs.push((number, at));
        self.records.retain(|record| record.end <= at);
        at
    }

    fn cut(&mut self) {
        let at = self.choose_epoch();
        self.log.hot.set_history(history(&self.epochs));
        self.log.hot.cut(at);
    }

    fn trim(&mut self) {
        let own = Lsn(self.any_end().0 - 1);
        self.log
            .hot
            .trim(Needs {
                own,
                members: own,
                slots: own,
            })
            .unwrap();
        self.begin = self.log.hot.begin();
        self.records.retain(|record| record.end > self.begin);
    }

    fn close_and_open(&mut self) {
        self.log.hot.stop();
        if self.random.chance(50) {
            self.log.hot.cut_unused_tail().unwrap();
        }
        let floor = if self.random.chance(50) {
            self.any_end()
        } else {
            Lsn::INVALID
        };
        self.open(floor, &self.log.hot.known_frames(Lsn::MAX));
    }

    /// Continues as a clone.
    fn fork(&mut self) {
        let (at, dir) = (self.choose_epoch(), scratch());
        let known = self.log.hot.known_frames(at);
        self.log
            .hot
            .link_into(dir.path(), SEGMENT, self.begin..at, at)
            .unwrap();
        self.log.hot.stop();
        let original = std::mem::replace(&mut self.dir, dir);
        let before = files(original.path());
        self.open(Lsn::INVALID, &known);
        assert!(files(original.path()) == before, "a shared file has changed");
    }

    fn open(&mut self, floor: Lsn, known: &KnownFrames) {
        let (copy, history) = (scratch(), history(&self.epochs));
        for (name, content) in files(self.dir.path()) {
            fs::write(copy.path().join(name), content).unwrap();
        }
        let (full, expected) = place(&copy, self.file_bytes).open(&history);
        let open = OpenLog {
            disk: Arc::new(RealDisk),
            dir: self.dir.path().to_owned(),
            segment: SEGMENT,
            history,
            layout: Some(WalLayout::new(&FACTS)),
            settings: LogSettings {
                file_bytes: self.file_bytes,
                retention_bytes: 0,
                ..LogSettings::default()
            },
        };
        let (hot, found) = HotLog::open_known(open, floor..self.end(), known).unwrap();
        assert_eq!(
            (found.begin, found.scl, &found.damage),
            (self.begin, self.end(), &None)
        );
        assert_eq!(found, expected);
        assert!(files(self.dir.path()) == files(copy.path()), "the files differ");
        self.log = TestLog::of(hot);
        assert!(self.log.read(self.begin).unwrap() == self.records);
        let from = self.any_end();
        assert!(self.log.read(from).unwrap() == full.read(from).unwrap());
        self.log.run();
    }
}

#[test]
fn known_frames_change_nothing_in_what_recovery_finds() {
    for seed in testkit::seeds::seeds(12, 500) {
        println!("seed {seed}");
        let (mut random, dir, epochs) = (Random::new(seed), scratch(), vec![(1, BASE)]);
        let file_bytes = random.pick(&[100 << 10, 300 << 10, 3 << 20]);
        let log = place(&dir, file_bytes).begin(&history(&epochs));
        let mut life = Life {
            random,
            log,
            dir,
            file_bytes,
            epochs,
            records: Vec::new(),
            begin: BASE,
        };
        life.append();
        for _ in 0..STEPS {
            match life.random.below(10) {
                0 => life.cut(),
                1 => life.trim(),
                2 => life.fork(),
                3 | 4 => life.close_and_open(),
                _ => life.append(),
            }
        }
        life.close_and_open();
    }
}
