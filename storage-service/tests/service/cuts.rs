//! A Start that cuts the log while readers are using it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorum::RequestContext;
use quorum::segment::{AppendHeader, CreateRequest, PromiseRequest, StartRequest};
use storage_service::clock::Clock;
use storage_service::disk::RealDisk;
use storage_service::log::{LogRecords, LogSettings};
use storage_service::segment::{AppendOutcome, Segment, SegmentSettings};
use types::{AzName, Base, ComputeId, Lsn, Membership, NodeName, Owner, SegmentMember, Share, VolumeId, Way};
use uuid::Uuid;
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, WalWriter, main_fork};
use crate::log_support::{MachineDisk, Place, batch, epoch, history, open_segment};

const VOLUME: VolumeId = VolumeId(Uuid::from_u128(9));
const IMPORTED: Base = Base {
    id: Uuid::from_u128(3),
    lsn: BASE,
};
/// The number of Starts under readers. When history and end did not yet change together, the eighth one found "damage".
const STARTS: u64 = 100;

fn records(count: u32) -> Vec<RawRecord> {
    let mut writer = WalWriter::new(FACTS, BASE);
    (0..count)
        .map(|block| writer.heap_insert(main_fork(16384), block, 1, &[7; 200]))
        .collect()
}

#[test]
fn a_log_ends_where_its_new_history_leaves_the_old_one() {
    let made = records(3);
    let place = Place {
        disk: Arc::new(MachineDisk::default()),
        dir: PathBuf::from("/log"),
        file_bytes: 64 << 20,
    };
    let log = place.begin(&history(&[(1, BASE)]));
    let mut end = BASE;
    for record in &made {
        end = log.append(epoch(1), end, std::slice::from_ref(record));
    }
    log.hot.set_history(history(&[(1, BASE), (2, made[1].end)]));
    assert_eq!(log.hot.scl(), made[1].end);
    assert_eq!(log.read(made[0].end).unwrap(), made[1..2]);
    assert_eq!(log.troubles(), Vec::<String>::new());
}

/// A segment of a volume, without its node.
struct Site {
    segment: Arc<Segment>,
}

impl Site {
    fn new(dir: &Path) -> Site {
        let settings = SegmentSettings {
            node: NodeName("node-1".into()),
            az: AzName("az1".into()),
            lease: Duration::ZERO,
            gossip_interval: Duration::from_secs(3600),
            log: LogSettings::default(),
            tls: None,
            clock: Clock::default(),
        };
        let segment = open_segment(Arc::new(RealDisk), dir, settings);
        let member = SegmentMember {
            segment: segment.id(),
            node: NodeName("node-1".into()),
            az: AzName("az1".into()),
            address: "127.0.0.1:1".into(),
            way: Way::Stays,
            share: Share::WHOLE,
        };
        let create = CreateRequest {
            volume: VOLUME,
            system_identifier: FACTS.system_identifier,
            membership: Membership::first(vec![member]),
            segment: segment.id(),
        };
        segment.create(create).unwrap();
        let site = Site { segment };
        site.promise(1);
        site.segment.begin_import(&site.context(1), IMPORTED).unwrap();
        site.segment
            .complete_import(&site.context(1), IMPORTED, FACTS)
            .unwrap();
        site.start(&[(1, BASE)]);
        site
    }

    fn context(&self, number: u64) -> RequestContext {
        RequestContext {
            volume: VOLUME,
            epoch: epoch(number),
            membership_version: 1,
            segment: self.segment.id(),
        }
    }

    fn promise(&self, number: u64) {
        let request = PromiseRequest {
            context: self.context(number),
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(1)),
                description: "a writer".into(),
            },
            last_held_epoch: 0,
            force: true,
        };
        self.segment.promise(request).unwrap();
    }

    /// Starts the last epoch of `entries`.
    fn start(&self, entries: &[(u64, Lsn)]) {
        let request = StartRequest {
            membership: self
                .segment
                .membership()
                .unwrap()
                .stamped(self.context(entries.last().unwrap().0).epoch),
            context: self.context(entries.last().unwrap().0),
            history: history(entries),
            base: IMPORTED,
        };
        assert!(self.segment.start(request).unwrap().started);
    }

    fn append(&self, number: u64, previous_end: Lsn, records: &[RawRecord]) {
        let header = AppendHeader {
            epoch: epoch(number),
            vdl: BASE,
            pgmrpl: Lsn::INVALID,
            has_records: true,
            ends_lease: false,
        };
        let outcome = self
            .segment
            .append(header, Some(batch(epoch(number), previous_end, records)));
        assert_eq!(outcome, AppendOutcome::Queued);
        let end = records.last().unwrap().end;
        let begun = Instant::now();
        while self.segment.log().scl() < end {
            assert!(begun.elapsed() < Duration::from_secs(10), "the log does not grow");
            std::thread::yield_now();
        }
    }
}

/// Two threads read continuously, as the indexer does. Each new writer chooses a log that ends after the first record.
#[test]
fn starts_that_cut_the_log_under_readers_leave_the_segment_healthy() {
    let scratch = tempfile::tempdir().unwrap();
    let site = Site::new(scratch.path());
    let made = records(40);
    site.append(1, BASE, &made);
    let stop = Arc::new(AtomicBool::new(false));
    let read = |from: Lsn| {
        let (log, stop) = (Arc::clone(site.segment.log()), Arc::clone(&stop));
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                // Below the cut there is always something to read.
                log.read_records(from, 1 << 20, &mut LogRecords::default())
                    .unwrap();
            }
        })
    };
    let readers = [read(BASE), read(made[0].end)];
    for number in 2..2 + STARTS {
        site.promise(number);
        site.start(&[(1, BASE), (number, made[0].end)]);
        site.append(number, made[0].end, &made[1..]);
    }
    stop.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.join().unwrap();
    }
    let trouble = site
        .segment
        .with_machine(|machine| machine.trouble().map(str::to_owned));
    site.segment.stop();
    assert_eq!(trouble, None);
}
