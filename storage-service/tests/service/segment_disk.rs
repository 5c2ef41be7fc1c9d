//! A segment whose fellow members are away, or whose disk is full.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorum::catch_up::PeerReport;
use quorum::segment::{AppendHeader, CreateRequest, PromiseRequest, StartRequest};
use quorum::slots::{ReplicationSlot, SavedSlots, SlotsVersion};
use quorum::{Refusal, RequestContext};
use storage_service::clock::Clock;
use storage_service::disk::{Disk, DiskFile, RealDisk, Room};
use storage_service::log::LogSettings;
use storage_service::segment::{AppendOutcome, DerivedState, Segment, SegmentSettings};
use tempfile::TempDir;
use types::{
    AzName, Base, ComputeId, Lsn, Membership, NodeName, Owner, SegmentId, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, WalWriter, main_fork};
use crate::log_support::{batch, epoch, history, open_segment};

const VOLUME: VolumeId = VolumeId(Uuid::from_u128(9));
const FILE_BYTES: u64 = 64 << 10;

/// Derived state that has turned everything into pages and needs none of the log.
struct NothingNeeded;

impl DerivedState for NothingNeeded {
    fn cut(&self, _to: Lsn) {}

    fn log_floor(&self) -> Lsn {
        Lsn::MAX
    }

    fn upkeep(&self) {}
}

fn member(index: u128, segment: SegmentId) -> SegmentMember {
    SegmentMember {
        segment,
        node: NodeName(format!("n{index}")),
        az: AzName("az".into()),
        address: "127.0.0.1:1".into(),
        way: Way::Stays,
        share: Share::WHOLE,
    }
}

fn open(disk: Arc<dyn Disk>, dir: &Path, log: LogSettings) -> Arc<Segment> {
    let settings = SegmentSettings {
        node: NodeName("n1".into()),
        az: AzName("az".into()),
        lease: Duration::ZERO,
        gossip_interval: Duration::from_millis(50),
        log,
        tls: None,
        clock: Clock::default(),
    };
    let segment = open_segment(disk, dir, settings);
    segment.set_derived(Arc::new(NothingNeeded));
    segment
}

/// The first of six members. The others exist only in the reports that a test makes up.
struct Site {
    segment: Arc<Segment>,
    membership: Membership,
    tasks: tokio::runtime::Runtime,
    scratch: TempDir,
}

impl Site {
    /// Returns a segment that has started epoch 1.
    fn start(disk: Arc<dyn Disk>, log: LogSettings) -> Site {
        let scratch = tempfile::tempdir().unwrap();
        let segment = open(disk, scratch.path(), log);
        let mut members = vec![member(1, segment.id())];
        members.extend((2..=6).map(|index| member(index, SegmentId(Uuid::from_u128(index)))));
        let membership = Membership::first(members);
        let request = CreateRequest {
            volume: VOLUME,
            system_identifier: FACTS.system_identifier,
            membership: membership.clone(),
            segment: segment.id(),
        };
        segment.create(request).unwrap();
        let tasks = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let site = Site {
            segment,
            membership,
            tasks,
            scratch,
        };
        site.promise(1).unwrap();
        site.segment.begin_import(&site.context(1), site.base()).unwrap();
        site.segment
            .complete_import(&site.context(1), site.base(), FACTS)
            .unwrap();
        site.start_epoch(&[(1, BASE)]).unwrap();
        site.tasks.spawn(Arc::clone(&site.segment).keep_up());
        site.tasks.spawn(Arc::clone(&site.segment).catch_up());
        site
    }

    fn first_log_file(&self) -> PathBuf {
        self.scratch.path().join("log/0000000000000001.log")
    }

    fn base(&self) -> Base {
        Base {
            id: Uuid::from_u128(3),
            lsn: BASE,
        }
    }

    fn context(&self, number: u64) -> RequestContext {
        RequestContext {
            volume: VOLUME,
            epoch: epoch(number),
            membership_version: 1,
            segment: self.segment.id(),
        }
    }

    fn promise(&self, number: u64) -> Result<(), Refusal> {
        let request = PromiseRequest {
            context: self.context(number),
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(1)),
                description: "the writer".into(),
            },
            last_held_epoch: 0,
            force: true,
        };
        let granted = self.segment.promise(request);
        granted.map(drop).map_err(|refused| refused.reason)
    }

    fn start_epoch(&self, entries: &[(u64, Lsn)]) -> Result<bool, Refusal> {
        let request = StartRequest {
            membership: self
                .segment
                .membership()
                .unwrap()
                .stamped(self.context(entries.last().unwrap().0).epoch),
            context: self.context(entries.last().unwrap().0),
            history: history(entries),
            base: self.base(),
        };
        let started = self.segment.start(request);
        started
            .map(|progress| progress.started)
            .map_err(|refused| refused.reason)
    }

    /// Appends frames of a hundred records under epoch `number` and waits for the disk. Returns the end.
    fn append(&self, number: u64, mut end: Lsn, records: &[RawRecord]) -> Lsn {
        for some in records.chunks(100) {
            let header = AppendHeader {
                epoch: epoch(number),
                vdl: end,
                pgmrpl: Lsn::INVALID,
                has_records: true,
                ends_lease: false,
            };
            let outcome = self.segment.append(header, Some(batch(epoch(number), end, some)));
            assert_eq!(outcome, AppendOutcome::Queued);
            end = some.last().unwrap().end;
            self.segment.log().drain();
        }
        end
    }

    /// Simulates a report of the member with this index in the volume: its SCL, and that its log begins at `log_begin`.
    fn hear(&self, member: usize, scl: Lsn, log_begin: Lsn) {
        let report = PeerReport {
            history: history(&[(1, BASE)]),
            scl,
            vdl: scl,
        };
        let sender = self.membership.members[member].segment;
        self.segment.hear(sender, report, log_begin);
    }

    /// Saves one slot, as the first save of an epoch.
    fn save_slot(&self, epoch: u64, restart_lsn: Lsn) -> Result<(), Refusal> {
        let slot = ReplicationSlot {
            restart_lsn: Some(restart_lsn),
            ..ReplicationSlot::default()
        };
        let saved = SavedSlots {
            version: SlotsVersion { epoch, number: 1 },
            slots: [("s".to_owned(), slot)].into(),
        };
        self.segment
            .save_slots(&self.context(epoch), saved)
            .map_err(|refused| refused.reason)
    }

    fn log_bytes(&self) -> u64 {
        self.segment.log().bytes_on_disk()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.segment.stop();
    }
}

fn records(count: u32) -> Vec<RawRecord> {
    let mut writer = WalWriter::new(FACTS, BASE);
    let insert = |block| writer.heap_insert(main_fork(16384), block, 1, &[7; 200]);
    (0..count).map(insert).collect()
}

fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(20), "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns settings under which no log is kept without a reason.
fn small_files() -> LogSettings {
    LogSettings {
        file_bytes: FILE_BYTES,
        retention_bytes: 0,
        ..LogSettings::default()
    }
}

#[test]
fn only_the_writer_of_the_current_epoch_saves_slots() {
    let site = Site::start(Arc::new(RealDisk), small_files());
    site.save_slot(1, BASE).unwrap();
    site.promise(2).unwrap();
    assert_eq!(site.save_slot(1, BASE + 8), Err(Refusal::LowerEpoch));
    assert_eq!(site.save_slot(2, BASE + 8), Err(Refusal::NotStarted));
    assert!(site.segment.load_slots(&site.context(1)).is_err());
    site.start_epoch(&[(1, BASE), (2, BASE)]).unwrap();
    let loaded = site.segment.load_slots(&site.context(2)).unwrap();
    assert_eq!(loaded.slots["s"].restart_lsn, Some(BASE));
}

#[test]
fn the_log_that_was_offered_to_a_member_without_a_base_covers_the_slots_and_is_kept() {
    let site = Site::start(Arc::new(RealDisk), small_files());
    let end = site.append(1, BASE, &records(10_000));
    let wal_segment = Lsn(BASE.0.next_multiple_of(FACTS.wal_segment_bytes.into()));
    site.save_slot(1, wal_segment + 500_000).unwrap();
    (1..5).for_each(|member| site.hear(member, end, BASE));
    let question = proto::convert::PeerQuestion {
        context: site.context(1),
        landmarks: Vec::new(),
        address_revision: 0,
        asker: Some(site.membership.members[5].segment),
        wants_offer: true,
        intact: Lsn::INVALID,
    };
    let offer = site.segment.answer_peer(&question).unwrap().offer.unwrap();
    assert!(BASE < offer.begin && offer.begin <= wal_segment, "{offer:?}");
    assert_eq!(offer.slots.slots.len(), 1);
    let dropped = SavedSlots {
        version: SlotsVersion { epoch: 1, number: 2 },
        ..SavedSlots::default()
    };
    site.segment.adopt_slots(dropped).unwrap();
    site.hear(5, Lsn::INVALID, Lsn::INVALID);
    wait_for("the log is trimmed", || site.segment.log().begin() > BASE);
    assert!(site.segment.log().begin() <= offer.begin);
    assert_eq!(site.segment.members_left_behind(), []);
    site.hear(5, end, offer.begin);
    wait_for("the rest is trimmed", || site.segment.log().begin() > offer.begin);
}

/// The node died after it had made its first log file, and before it had persisted the base.
#[test]
fn a_log_that_was_begun_without_a_base_does_not_count() {
    let site = Site::start(Arc::new(RealDisk), small_files());
    site.promise(2).unwrap();
    let other = Base {
        id: Uuid::nil(),
        lsn: BASE,
    };
    site.segment.begin_import(&site.context(2), other).unwrap();
    site.segment
        .log()
        .begin_at(BASE, wal::WalLayout::new(&FACTS), history(&[]))
        .unwrap();
    site.promise(3).unwrap();
    assert_eq!(
        site.segment.with_machine(|machine| machine.meta().scl),
        Lsn::INVALID
    );
}

/// The member has not asked where to begin, so log is of no use to it.
#[test]
fn a_member_that_has_no_base_keeps_nobodys_log() {
    let site = Site::start(Arc::new(RealDisk), small_files());
    let end = site.append(1, BASE, &records(10_000));
    for member in 1..5 {
        site.hear(member, end, BASE);
    }
    site.hear(5, Lsn::INVALID, Lsn::INVALID);
    wait_for("the log is trimmed", || site.log_bytes() <= 2 * FILE_BYTES);
}

/// One member has died, and one has not reported since this node was restarted.
#[test]
fn members_that_are_away_keep_no_more_log_than_the_limit() {
    let kept_bytes = 1 << 20;
    let site = Site::start(
        Arc::new(RealDisk),
        LogSettings {
            kept_bytes,
            ..small_files()
        },
    );
    let made = records(20_000);
    let (before, after) = made.split_at(1000);
    let died_at = site.append(1, BASE, before);
    site.hear(4, died_at, BASE);
    let end = site.append(1, died_at, after);
    for member in 1..4 {
        site.hear(member, end, BASE);
    }
    wait_for("the log is trimmed", || {
        site.segment.log().bytes_on_disk() <= kept_bytes
    });
    assert!(
        site.log_bytes() >= kept_bytes - 2 * FILE_BYTES,
        "the limit is in use"
    );
    assert_eq!(site.segment.members_left_behind(), [NodeName("n5".into())]);
    // The member comes back as a new one, or was completed from a node that had more.
    site.hear(4, end, BASE);
    assert_eq!(site.segment.members_left_behind(), []);
}

#[test]
fn a_segment_that_was_left_behind_says_so_until_a_peer_has_the_log_that_it_lacks() {
    let site = Site::start(Arc::new(RealDisk), small_files());
    let end = site.append(1, BASE, &records(10));
    let (begin, far) = (end + 8000, end + 16_000);
    site.hear(1, far, begin);
    site.hear(2, far, begin + 800);
    wait_for("it says so", || site.segment.left_behind().is_some());
    let said = site.segment.left_behind().unwrap();
    assert!(
        said.contains("away too long") && said.contains(&begin.to_string()),
        "{said}"
    );
    let refused = site.segment.refuse_if_left_behind().unwrap_err();
    assert_eq!(refused.reason, Refusal::Damaged);
    site.hear(3, far, BASE);
    wait_for("it can be completed", || site.segment.left_behind().is_none());
    assert!(site.segment.refuse_if_left_behind().is_ok());
}

/// The log since the last trim is kept in case a peer wants it. Here no peer needs it, and none answers.
#[test]
fn damage_in_log_that_is_only_retained_costs_no_vote() {
    let site = Site::start(Arc::new(RealDisk), LogSettings::default());
    let end = site.append(1, BASE, &records(1000));
    site.segment.stop();
    let log = site.first_log_file();
    let mut content = std::fs::read(&log).unwrap();
    content[30_000] ^= 1;
    std::fs::write(&log, content).unwrap();
    let again = open(Arc::new(RealDisk), site.scratch.path(), LogSettings::default());
    assert_eq!(
        again.with_machine(|machine| machine.trouble().map(str::to_owned)),
        None
    );
    assert_eq!(again.log().scl(), end);
    assert!(again.log().begin() > BASE, "it begins after the damage");
    again.stop();
}

/// The machine's disk, which is full whenever a test says so.
struct FullDisk {
    is_full: Arc<AtomicBool>,
    /// Whether records may still be written, because the disk does not say how much room it has.
    takes_records: bool,
}

impl FullDisk {
    /// Starts a segment on such a disk. Returns it with the switch that fills the disk.
    fn site(takes_records: bool) -> (Site, Arc<AtomicBool>) {
        let is_full = Arc::new(AtomicBool::new(false));
        let disk = FullDisk {
            is_full: Arc::clone(&is_full),
            takes_records,
        };
        (Site::start(Arc::new(disk), LogSettings::default()), is_full)
    }

    fn check(&self) -> io::Result<()> {
        match self.is_full.load(Ordering::Relaxed) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }
}

impl Disk for FullDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path, create)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn rename(&self, path: &Path, new_path: &Path) -> io::Result<()> {
        RealDisk.rename(path, new_path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(dir)
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        RealDisk.read(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.check()?;
        RealDisk.replace(path, content)
    }

    fn room(&self, _path: &Path) -> Option<Room> {
        if self.takes_records {
            return None;
        }
        let total_bytes = 1 << 30;
        let free_bytes = match self.is_full.load(Ordering::Relaxed) {
            true => 1 << 20,
            false => total_bytes / 2,
        };
        Some(Room {
            free_bytes,
            total_bytes,
        })
    }
}

/// The disks of all nodes are full, and the server is restarted before there is room again.
#[test]
fn a_promise_or_start_that_finds_the_disk_full_leaves_the_segment_as_it_was() {
    let (site, is_full) = FullDisk::site(false);
    let made = records(300);
    let end = site.append(1, BASE, &made[..100]);
    is_full.store(true, Ordering::Relaxed);
    assert_eq!(site.promise(2), Err(Refusal::NoSpace));
    is_full.store(false, Ordering::Relaxed);
    // The old writer was not fenced.
    let end = site.append(1, end, &made[100..200]);
    site.promise(3).unwrap();
    is_full.store(true, Ordering::Relaxed);
    let cut_to = made[99].end;
    assert_eq!(site.start_epoch(&[(1, BASE), (3, cut_to)]), Err(Refusal::NoSpace));
    assert_eq!(site.segment.log().scl(), end, "nothing is cut");
    is_full.store(false, Ordering::Relaxed);
    assert_eq!(site.start_epoch(&[(1, BASE), (3, cut_to)]), Ok(true));
    assert_eq!(site.segment.log().scl(), cut_to);
    assert!(site.segment.with_machine(|machine| machine.trouble().is_none()));
}

/// A server tries to take the volume while its disks have no room for metadata, and the old writer goes on. Each refused
/// promise returns the segment to its state before, while the log grows. The segment once took a stale end of the log for
/// a loss, and the node ended itself.
#[test]
fn promises_that_find_the_disk_full_leave_a_log_alone_that_grows_meanwhile() {
    let (site, is_full) = FullDisk::site(true);
    let made = records(20_000);
    is_full.store(true, Ordering::Relaxed);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(site.promise(2), Err(Refusal::NoSpace));
            }
        });
        let mut end = BASE;
        for some in made.chunks(5) {
            let header = AppendHeader {
                epoch: epoch(1),
                vdl: BASE,
                pgmrpl: Lsn::INVALID,
                has_records: true,
                ends_lease: false,
            };
            let append = || site.segment.append(header, Some(batch(epoch(1), end, some)));
            while append() == AppendOutcome::Busy {
                std::thread::yield_now();
            }
            end = some.last().unwrap().end;
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let end = made.last().unwrap().end;
    assert_eq!(site.segment.log().drain(), end);
    wait_for("the segment knows its log", || {
        site.segment.with_machine(|machine| machine.scl()) == end
    });
    is_full.store(false, Ordering::Relaxed);
    site.promise(3).unwrap();
}

/// Pages can be written only while there is room, and the log can be trimmed only after pages were written.
#[test]
fn records_leave_the_end_of_the_disk_to_pages_and_are_taken_again_when_there_is_room() {
    let (site, is_full) = FullDisk::site(false);
    // The second part does not fit into the zeros that follow the first.
    let made = records(110);
    let end = site.append(1, BASE, &made[..10]);
    is_full.store(true, Ordering::Relaxed);
    assert_eq!(site.append(1, end, &made[10..]), made[109].end);
    assert_eq!(
        site.segment.log().scl(),
        end,
        "what was not written is not durable"
    );
    let trouble = || {
        site.segment
            .with_machine(|machine| machine.trouble().map(str::to_owned))
    };
    assert!(trouble().unwrap().contains("full"));
    is_full.store(false, Ordering::Relaxed);
    wait_for("it takes records again", || trouble().is_none());
    assert_eq!(site.append(1, end, &made[10..]), made[109].end);
    assert_eq!(site.segment.log().scl(), made[109].end);
}

#[test]
fn on_a_full_disk_records_use_up_the_zeros_and_the_log_grows_no_further() {
    let (site, is_full) = FullDisk::site(false);
    let made = records(1000);
    let first = site.append(1, BASE, &made[..1]);
    is_full.store(true, Ordering::Relaxed);
    let length = || std::fs::metadata(site.first_log_file()).unwrap().len();
    let (log, before) = (site.segment.log(), length());
    let is_refused = |record| site.append(1, log.scl(), record) > log.scl();
    assert!(made[1..].chunks(1).any(is_refused));
    assert!(log.scl() > first);
    assert_eq!(length(), before);
}
