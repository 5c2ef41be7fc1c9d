//! The hot log: what it accepts, what it returns, and what survives a restart or a crash.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use storage_service::disk::{Disk, QuotaDisk, RealDisk, Room};
use storage_service::log::frame::{ChecksumSeed, FILE_HEADER_BYTES, FileHeader, Frame};
use storage_service::log::{Appended, LogRecords};
use types::{Lsn, SegmentId};
use uuid::Uuid;
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, WalWriter, main_fork};
use crate::log_support::{MachineDisk, Place, SlowDisk, SyncFault, batch, epoch, history};

/// Far more than any of these tests writes.
const ONE_FILE: u64 = 64 << 20;

/// Returns small records after the base.
fn records(count: u16) -> Vec<RawRecord> {
    let mut writer = WalWriter::new(FACTS, BASE);
    let insert = |offset| writer.heap_insert(main_fork(16384), 0, offset, b"a tuple");
    (1..=count).map(insert).collect()
}

fn in_memory(disk: &MachineDisk, file_bytes: u64) -> Place {
    Place {
        disk: Arc::new(disk.clone()),
        dir: PathBuf::from("/log"),
        file_bytes,
    }
}

/// Records whose epoch is not the one that the history gives for their LSN do not count after a restart, although they
/// would have been acknowledged.
#[test]
fn a_batch_of_another_epoch_than_the_history_has_there_is_malformed() {
    let made = records(3);
    let second_start = made[1].end;
    let history = history(&[(1, BASE), (2, second_start)]);
    let place = in_memory(&MachineDisk::default(), ONE_FILE);
    let log = place.begin(&history);
    let refuses = |number, previous_end, records: &[RawRecord]| {
        let appended = log.hot.append(batch(epoch(number), previous_end, records));
        assert!(matches!(appended, Appended::Malformed(_)), "{appended:?}");
    };
    refuses(2, BASE, &made[..1]);
    refuses(3, BASE, &made[..1]);
    refuses(1, BASE, &made);
    assert_eq!(log.append(epoch(1), BASE, &made[..2]), second_start);
    refuses(1, second_start, &made[2..]);
    // The log already has the first two of these records. The new one is after the epoch's end.
    refuses(1, BASE, &made);
    assert_eq!(log.append(epoch(2), second_start, &made[2..]), made[2].end);
    assert_eq!(log.read(BASE).unwrap(), made);
    drop(log);
    let (log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (made[2].end, None));
    assert_eq!(log.read(BASE).unwrap(), made);
}

/// The node is killed, or its disk fails, between a write and its sync. The next process finds the complete frames in
/// the kernel's memory, counts them into its SCL, and so acknowledges them. Then the power fails.
#[test]
fn what_was_written_and_never_synced_is_durable_once_a_restart_has_counted_it() {
    let made = records(3);
    let history = history(&[(1, BASE)]);
    for fault in [SyncFault::Pending, SyncFault::Forgotten] {
        let disk = MachineDisk::default();
        let place = in_memory(&disk, ONE_FILE);
        let log = place.begin(&history);
        log.append(epoch(1), BASE, &made[..1]);
        drop(log);
        // Two frames in one write, which is then lost as a whole.
        let (log, _) = place.open(&history);
        for index in [1, 2] {
            let one = batch(epoch(1), made[index - 1].end, &made[index..=index]);
            assert_eq!(log.hot.append(one), Appended::Queued { records: 1 });
        }
        disk.fail_next_sync(fault);
        log.run();
        assert_eq!(log.hot.drain(), made[0].end);
        assert_eq!(log.troubles().len(), 1, "{:?}", log.troubles());
        drop(log);

        let (log, found) = place.open(&history);
        assert_eq!((found.scl, found.damage), (made[2].end, None), "{fault:?}");
        drop(log);
        disk.lose_power();
        let (log, found) = place.open(&history);
        assert_eq!((found.scl, found.damage), (made[2].end, None), "{fault:?}");
        assert_eq!(log.read(BASE).unwrap(), made);
    }
}

#[test]
fn a_commit_neither_waits_for_the_zeros_after_it_nor_fails_with_them() {
    let made = records(1);
    let history = history(&[(1, BASE)]);
    for fault in [None, Some(SyncFault::Forgotten)] {
        let disk = MachineDisk::default();
        let place = in_memory(&disk, ONE_FILE);
        drop(place.begin(&history));
        let path = place.dir.join(&disk.list(&place.dir).unwrap()[0]);
        let size = || disk.open(&path, false).unwrap().size().unwrap();
        let (log, _) = place.open(&history);
        let append = || log.hot.append(batch(epoch(1), BASE, &made));
        log.hot.write_on_this_thread(append);
        assert_eq!((log.hot.scl(), size()), (made[0].end, log.hot.bytes_on_disk()));

        if let Some(fault) = fault {
            disk.fail_next_sync(fault);
        }
        log.run();
        assert_eq!(log.hot.drain(), made[0].end);
        assert_eq!(log.troubles().len(), usize::from(fault.is_some()));
        disk.lose_power();
        assert_eq!(size() > log.hot.bytes_on_disk(), fault.is_none());
        drop(log);
        let (log, found) = place.open(&history);
        assert_eq!((found.scl, found.damage), (made[0].end, None));
        assert_eq!(log.read(BASE).unwrap(), made);
    }
}

#[test]
fn zeros_that_are_due_are_written_when_the_connection_starts_them() {
    let made = records(1);
    let disk = MachineDisk::default();
    let place = in_memory(&disk, ONE_FILE);
    let log = place.begin(&history(&[(1, BASE)]));
    let path = place.dir.join(&disk.list(&place.dir).unwrap()[0]);
    let has_zeros = || disk.open(&path, false).unwrap().size().unwrap() > log.hot.bytes_on_disk();
    // The result does not depend on this, but a missing wake-up shows only if the writer thread sleeps.
    std::thread::sleep(Duration::from_millis(50));
    log.hot
        .write_on_this_thread(|| log.hot.append(batch(epoch(1), BASE, &made)));
    log.hot.start_zeros();
    let deadline = Instant::now() + Duration::from_secs(60);
    while !has_zeros() {
        assert!(Instant::now() < deadline, "no zeros were written");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The node is killed after it has created the next file and before the directory was synced. The next process
/// continues in that file. Its syncs cover the file's content, but not its name.
#[test]
fn a_file_whose_name_was_never_synced_is_durable_once_a_restart_goes_on_in_it() {
    let made = records(2);
    let history = history(&[(1, BASE)]);
    let disk = MachineDisk::default();
    let place = in_memory(&disk, 100);
    let log = place.begin(&history);
    log.append(epoch(1), BASE, &made[..1]);
    disk.fail_next_dir_sync();
    assert_eq!(log.append(epoch(1), made[0].end, &made[1..]), made[0].end);
    drop(log);

    let place = in_memory(&disk, ONE_FILE);
    let (log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (made[0].end, None));
    log.run();
    assert_eq!(log.append(epoch(1), made[0].end, &made[1..]), made[1].end);
    drop(log);
    disk.lose_power();
    let (log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (made[1].end, None));
    assert_eq!(log.read(BASE).unwrap(), made);
}

/// A peer asks for records up to the LSN where its epoch ends, which is in the middle of a frame here. Later it asks
/// for the records after it.
#[test]
fn a_run_that_ended_inside_a_frame_goes_on_there() {
    let made = records(6);
    let place = in_memory(&MachineDisk::default(), ONE_FILE);
    let log = place.begin(&history(&[(1, BASE)]));
    log.append(epoch(1), BASE, &made[..2]);
    log.append(epoch(1), made[1].end, &made[2..]);
    let run_ends = |previous_end, until| {
        let run = log.hot.read_run(previous_end, until, usize::MAX).unwrap();
        let run = run.expect("there are records");
        assert_eq!(run.previous_end, previous_end);
        let wanted = made
            .iter()
            .filter(|record| record.end > previous_end && record.end <= run.end);
        let bytes: Vec<u8> = wanted.flat_map(|record| record.bytes.to_vec()).collect();
        assert_eq!(run.records, bytes);
        run.end
    };
    // The end of a record; inside a record, the frame's first and a later one; no limit at all.
    for until in [made[3].end, made[2].start + 8, made[4].start + 8, Lsn::MAX] {
        let ended = run_ends(BASE, until);
        assert!(ended <= until, "{ended} is after {until}");
        if ended < made[5].end {
            assert_eq!(run_ends(ended, Lsn::MAX), made[5].end, "from {ended} on");
        }
    }
    assert_eq!(log.troubles(), Vec::<String>::new());
}

/// A Start discards everything that the previous epoch has written here. The new epoch's first frame directly follows
/// the old ones in the file, and must be found although none of those is remembered.
#[test]
fn a_log_that_was_cut_to_its_begin_is_readable_when_it_grows_again() {
    let cut_off = records(2);
    let kept = {
        let mut writer = WalWriter::new(FACTS, BASE);
        vec![writer.heap_insert(main_fork(16384), 0, 1, b"of the new epoch")]
    };
    let history_then = history(&[(1, BASE), (2, BASE)]);
    let place = in_memory(&MachineDisk::default(), ONE_FILE);
    let log = place.begin(&history(&[(1, BASE)]));
    log.append(epoch(1), BASE, &cut_off);
    log.hot.set_history(history_then.clone());
    log.hot.cut(BASE);
    assert_eq!(log.read(BASE).unwrap(), []);
    log.append(epoch(2), BASE, &kept);
    assert_eq!(log.read(BASE).unwrap(), kept);
    assert_eq!(log.troubles(), Vec::<String>::new());
    drop(log);
    let (log, found) = place.open(&history_then);
    assert_eq!((found.scl, found.damage), (kept[0].end, None));
    assert_eq!(log.read(BASE).unwrap(), kept);
}

/// Each header has the end that the log had when its file was begun. That end may have been cut off since.
#[test]
fn a_log_that_was_cut_to_its_begin_ends_there_after_a_restart() {
    let made = records(4);
    let place = in_memory(&MachineDisk::default(), FILE_HEADER_BYTES as u64 + 1);
    let log = place.begin(&history(&[(1, BASE)]));
    log.append(epoch(1), BASE, &made[..2]);
    log.append(epoch(1), made[1].end, &made[2..]);
    drop(log);
    let cut = history(&[(1, BASE), (2, BASE)]);
    let (log, found) = place.open(&cut);
    assert_eq!((found.begin, found.scl, found.damage), (BASE, BASE, None));
    log.run();
    assert_eq!(log.append(epoch(2), BASE, &made[..1]), made[0].end);
    drop(log);
    assert_eq!(place.open(&cut).0.read(BASE).unwrap(), made[..1]);
}

/// A write that does not fit is done in part. When there is room again, shorter frames take its place, and then the
/// next file begins. Anything that remains after the frames of a file that is not the last one is damage.
#[test]
fn a_write_that_was_cut_short_by_a_full_disk_leaves_nothing_behind() {
    let mut writer = WalWriter::new(FACTS, BASE);
    let mut made = vec![writer.heap_insert(main_fork(16384), 0, 1, b"a tuple")];
    made.extend((1..=3).map(|block| writer.full_page(main_fork(16384), block, 7)));
    let history = history(&[(1, BASE)]);
    let dir = tempfile::tempdir().unwrap();
    let limit = Arc::new(AtomicU64::new(u64::MAX));
    let place = Place {
        disk: Arc::new(QuotaDisk::new(RealDisk, Arc::clone(&limit))),
        dir: dir.path().to_owned(),
        file_bytes: 4096,
    };
    let log = place.begin(&history);
    log.append(epoch(1), BASE, &made[..1]);

    let on_disk = || -> u64 {
        let files = std::fs::read_dir(dir.path()).unwrap();
        files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
    };

    // Room for the first of three pages and a part of the second.
    let filled = on_disk() + 12_000;
    limit.store(filled, Ordering::Relaxed);
    assert_eq!(log.append(epoch(1), made[0].end, &made[1..]), made[0].end);
    assert!(log.hot.is_waiting_for_space());
    assert_eq!(on_disk(), filled, "the disk is full to its last byte");
    assert!(log.hot.try_disk_again().is_err());
    assert!(log.hot.is_waiting_for_space());

    limit.store(u64::MAX, Ordering::Relaxed);
    log.hot.try_disk_again().unwrap();
    assert_eq!(on_disk(), log.hot.bytes_on_disk());
    for pair in made.windows(2) {
        assert_eq!(log.append(epoch(1), pair[0].end, &pair[1..]), pair[1].end);
    }
    drop(log);
    assert!(
        std::fs::read_dir(dir.path()).unwrap().count() > 1,
        "it has gone on in another file"
    );
    let (log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (made[3].end, None));
    assert_eq!(log.read(BASE).unwrap(), made);
}

/// A segment becomes read-only when it hears of a failure, and writable when the disk has room. In the other order, it would stay
/// read-only.
#[test]
fn room_on_the_disk_is_not_reported_before_the_failure_is() {
    let disk = MachineDisk::default();
    let log = in_memory(&disk, ONE_FILE).begin(&history(&[(1, BASE)]));
    let set_free = |free_bytes| {
        disk.set_room(Room {
            free_bytes,
            total_bytes: 100 << 30,
        });
    };
    set_free(0);
    log.delay_failures(Duration::from_millis(200));
    log.hot.append(batch(epoch(1), BASE, &records(1)));
    while !log.hot.is_waiting_for_space() {
        std::thread::yield_now();
    }
    set_free(50 << 30);
    log.hot.try_disk_again().unwrap();
    assert_eq!(log.troubles().len(), 1);
}

/// A peer that catches up reads old log from a spinning disk, one megabyte after another.
#[test]
fn a_commit_does_not_wait_for_a_peer_that_reads_old_log() {
    let made = records(3000);
    let place = Place {
        disk: Arc::new(SlowDisk(MachineDisk::default())),
        dir: PathBuf::from("/log"),
        file_bytes: ONE_FILE,
    };
    let log = place.begin(&history(&[(1, BASE)]));
    let (old, new) = made.split_at(2900);
    let mut end = BASE;
    for some in old.chunks(10) {
        end = log.append(epoch(1), end, some);
    }
    let (reader, is_over) = (log.hot.clone(), Arc::new(AtomicBool::new(false)));
    let (is_reading, reads) = (Arc::clone(&is_over), Arc::new(AtomicU64::new(0)));
    let count = Arc::clone(&reads);
    let peer = std::thread::spawn(move || {
        while !is_reading.load(Ordering::Relaxed) {
            let run = reader
                .read_run(BASE, end, 1 << 20)
                .unwrap()
                .expect("there are records");
            assert_eq!(run.end, end);
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let mut worst = Duration::ZERO;
    for record in new {
        let begun = Instant::now();
        end = log.append(epoch(1), end, std::slice::from_ref(record));
        worst = worst.max(begun.elapsed());
        std::thread::sleep(Duration::from_millis(5));
    }
    is_over.store(true, Ordering::Relaxed);
    peer.join().unwrap();
    assert!(reads.load(Ordering::Relaxed) > 0, "nothing was read meanwhile");
    assert!(
        worst < Duration::from_millis(200),
        "a commit took {worst:?}; one read of the old log takes more than a second"
    );
}

/// The power fails while a row is being written, and the first sector is missing. The row's content is itself a frame,
/// which anyone who knows the format can write.
#[test]
fn a_row_that_contains_a_frame_does_not_make_a_torn_tail_look_like_damage() {
    let disk = MachineDisk::default();
    let place = in_memory(&disk, ONE_FILE);
    let history = history(&[(1, BASE)]);
    let log = place.begin(&history);
    let mut writer = WalWriter::new(FACTS, BASE);
    let first = writer.heap_insert(main_fork(16384), 0, 1, b"a tuple");
    log.append(epoch(1), BASE, std::slice::from_ref(&first));
    let torn_at = log.hot.bytes_on_disk();
    let mut row = BytesMut::new();
    plain_frame(Lsn(8), Lsn(16), torn_at + 50, b"x").write_to(&mut row);
    let second = writer.heap_insert(main_fork(16384), 0, 2, &row);
    log.append(epoch(1), first.end, std::slice::from_ref(&second));
    drop(log);
    let path = Path::new("/log").join(&disk.list(Path::new("/log")).unwrap()[0]);
    disk.open(&path, false)
        .unwrap()
        .write_at(&[0; 64], torn_at)
        .unwrap();
    let (_log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (first.end, None));
    assert!(found.torn_bytes > 0);
}

fn plain_frame(previous_end: Lsn, end: Lsn, synced_bytes: u64, records: &'static [u8]) -> Frame {
    Frame {
        epoch: epoch(1),
        previous_end,
        end,
        vdl: BASE,
        synced_bytes,
        gaps: Vec::new(),
        records: Bytes::from_static(records),
    }
}

/// Files that were written before frames had a seed.
#[test]
fn a_log_of_format_1_is_read_and_goes_on_in_a_new_file() {
    let made = records(2);
    let disk = MachineDisk::default();
    let header = FileHeader {
        number: 1,
        segment: SegmentId(Uuid::from_u128(1)),
        begun_at: BASE,
        seed: ChecksumSeed::PLAIN,
    };
    let mut content = BytesMut::from(&header.to_bytes()[..]);
    let frame = Frame {
        records: made[0].bytes.clone(),
        ..plain_frame(BASE, made[0].end, content.len() as u64, b"")
    };
    frame.write_to(&mut content);
    let path = Path::new("/log/0000000000000001.log");
    disk.open(path, true).unwrap().write_at(&content, 0).unwrap();
    let history = history(&[(1, BASE)]);
    let place = in_memory(&disk, ONE_FILE);
    let (log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (made[0].end, None));
    log.run();
    log.append(epoch(1), made[0].end, &made[1..]);
    assert_eq!(log.read(BASE).unwrap(), made);
    drop(log);
    let (log, found) = place.open(&history);
    assert_eq!((found.scl, found.damage), (made[1].end, None));
    assert_eq!(log.read(BASE).unwrap(), made);
    assert_eq!(disk.list(Path::new("/log")).unwrap().len(), 2);
}

/// Damages every frame, one after another, then several together, then a file's header. A peer has the same records.
#[test]
fn damaged_places_are_filled_with_a_peers_records() {
    let made = records(120);
    let history = history(&[(1, BASE)]);
    let peer = in_memory(&MachineDisk::default(), ONE_FILE).begin(&history);
    peer.append(epoch(1), BASE, &made);
    let disk = MachineDisk::default();
    let place = in_memory(&disk, 1500); // several files
    let log = place.begin(&history);
    let mut end = BASE;
    for frame in made.chunks(5) {
        end = log.append(epoch(1), end, frame);
    }
    drop(log);
    let mut names = disk.list(Path::new("/log")).unwrap();
    names.sort();
    assert!(names.len() > 3);
    let damage = |name: &String, at: u64, length: usize| {
        let file = disk.open(&Path::new("/log").join(name), false).unwrap();
        file.write_at(&vec![0xA5; length], at).unwrap();
    };
    let mend = |expected_holes: usize| {
        let (log, found) = place.open(&history);
        assert_eq!((found.scl, found.damage), (end, None));
        assert_eq!(log.hot.holes().len(), expected_holes);
        for hole in log.hot.holes() {
            let mut runs = Vec::new();
            let mut from = hole.from;
            while let Some(run) = peer.hot.read_run(from, hole.until, 300).unwrap() {
                from = run.end;
                runs.push(run);
            }
            if !runs.is_empty() {
                assert!(
                    log.hot.fill(&hole, runs[1..].to_vec()).is_err(),
                    "not all of them"
                );
            }
            log.hot.fill(&hole, runs).unwrap();
        }
        assert_eq!(log.hot.holes(), []);
        assert_eq!(log.read(BASE).unwrap(), made);
        drop(log);
        let (log, found) = place.open(&history);
        assert_eq!((found.scl, found.damage), (end, None));
        assert_eq!(log.hot.holes(), []);
        assert_eq!(log.read(BASE).unwrap(), made);
    };
    let whole_file = disk.open(&Path::new("/log").join(&names[1]), false).unwrap();
    for at in (64..whole_file.size().unwrap()).step_by(97) {
        damage(&names[1], at, 1);
        mend(1);
    }
    // A sector with the ends of two frames, and one at the end of a file.
    damage(&names[0], 300, 512);
    let size = disk
        .open(&Path::new("/log").join(&names[2]), false)
        .unwrap()
        .size()
        .unwrap();
    damage(&names[2], size - 200, 200);
    mend(2);
    damage(&names[1], 20, 8);
    mend(0);
}

/// Records that are close together are read at once, but damage to one of them is reported only when its turn comes.
#[test]
fn single_records_are_read_again_from_their_positions() {
    let mut writer = WalWriter::new(FACTS, BASE);
    let made: Vec<RawRecord> = (1..=200_u16)
        .map(|number| match number % 10 {
            0 => writer.full_page(main_fork(16384), 1, number as u8),
            _ => writer.heap_insert(main_fork(16384), 0, number, &[number as u8; 70]),
        })
        .collect();
    let dir = tempfile::tempdir().unwrap();
    let place = Place {
        disk: Arc::new(RealDisk),
        dir: dir.path().to_owned(),
        file_bytes: 60_000, // several files
    };
    let history = history(&[(1, BASE)]);
    let log = place.begin(&history);
    let mut end = BASE;
    for frame in made.chunks(7) {
        end = log.append(epoch(1), end, frame);
    }
    let mut records = LogRecords::default();
    log.hot.read_records(BASE, usize::MAX, &mut records).unwrap();
    let stored: Vec<_> = records.iter().collect();
    let read = |chosen: &[usize]| {
        let mut positions = chosen.iter().map(|index| stored[*index].position);
        let mut found = Vec::new();
        let outcome = log.hot.read_each(&mut positions, &mut Vec::new(), &mut |bytes| {
            found.push(bytes.to_vec());
            true
        });
        (found, outcome.map_err(|error| error.kind()))
    };
    let bytes = |chosen: &[usize]| -> Vec<Vec<u8>> {
        chosen.iter().map(|index| made[*index].bytes.to_vec()).collect()
    };
    let all: Vec<usize> = (0..made.len()).collect();
    let some: Vec<usize> = (0..made.len()).step_by(13).collect();
    for chosen in [all.clone(), some, vec![150, 3, 151, 4], vec![], vec![7, 7]] {
        assert_eq!(read(&chosen), (bytes(&chosen), Ok(())));
    }
    let mut taken = 0;
    let mut positions = stored.iter().map(|stored| stored.position);
    let stopped = log.hot.read_each(&mut positions, &mut Vec::new(), &mut |_| {
        taken += 1;
        taken < 5
    });
    assert!(stopped.is_ok() && taken == 5, "it stops when it is told to");

    let position = stored[103].position;
    let path = file_of(dir.path(), position.file);
    let mut content = std::fs::read(&path).unwrap();
    content[position.offset as usize + 40] ^= 1;
    std::fs::write(&path, content).unwrap();
    let (found, outcome) = read(&all);
    assert_eq!(found, bytes(&all[..103]));
    assert_eq!(outcome, Err(std::io::ErrorKind::InvalidData));
    assert_eq!(log.troubles().len(), 1);
}

/// Returns the n-th file of a log, counted from one.
fn file_of(dir: &std::path::Path, number: u32) -> PathBuf {
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.sort();
    files[number as usize - 1].clone()
}
