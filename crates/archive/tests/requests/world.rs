//! A volume with WAL and snapshots, and the check that its archive can be restored.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use archive::{
    Archive, ArchiveKey, DurableWal, Identity, LocalSnapshot, RestorePlan, Result, SnapshotName, Target,
    Timestamp, Uploaded, VolumeArchive,
};
use futures::executor::block_on;
use tempfile::TempDir;
use types::{Base, ClusterFacts, Lsn, PgMajor, SegmentId, Share, ShareCount, VolumeId};
use uuid::Uuid;
use wal::{WalBuilder, WalLayout};

use crate::store::{Client, Content, Fault};

pub const WEEK: Duration = Duration::from_hours(7 * 24);
pub const SEGMENT_BYTES: usize = 1 << 20;
pub const BEGIN: Lsn = Lsn(SEGMENT_BYTES as u64);
pub const FACTS: ClusterFacts = ClusterFacts {
    system_identifier: 7,
    timeline: 1,
    wal_segment_bytes: SEGMENT_BYTES as u32,
    data_checksums: false,
    pg_control_version: 1300,
    catalog_version: 202_209_061,
    pg_major: PgMajor::V15,
};
pub const IDENTITY: Identity = Identity {
    volume: VolumeId(Uuid::from_u128(1)),
    name: None,
    base: Base {
        id: Uuid::from_u128(2),
        lsn: BEGIN,
    },
    facts: FACTS,
};
const DAY_US: i64 = 86_400_000_000;

pub fn day(number: i64) -> Timestamp {
    Timestamp::from_postgres(number * DAY_US)
}

pub struct World {
    pub content: Arc<Mutex<Content>>,
    pub key: Option<ArchiveKey>,
    /// The store's clock.
    pub now: Timestamp,
    /// The start of the log that the node keeps.
    pub kept_from: Lsn,
    pub wal: Vec<u8>,
    last_record: Lsn,
    /// The end of the record before the last one.
    previous_end: Lsn,
    pub disk: TempDir,
    /// The true content of each snapshot.
    files: BTreeMap<SnapshotName, Vec<(String, Vec<u8>)>>,
}

impl DurableWal for World {
    fn range(&self) -> Range<Lsn> {
        self.kept_from..BEGIN + self.wal.len() as u64
    }

    fn read(&self, range: Range<Lsn>) -> io::Result<Vec<u8>> {
        assert!(range.start >= self.kept_from);
        Ok(self.wal[range.start.bytes_since(BEGIN) as usize..range.end.bytes_since(BEGIN) as usize].to_vec())
    }
}

impl World {
    pub fn new(key: Option<ArchiveKey>) -> World {
        World {
            content: Arc::default(),
            key,
            now: day(0),
            kept_from: BEGIN,
            wal: Vec::new(),
            last_record: Lsn::INVALID,
            previous_end: BEGIN,
            disk: TempDir::new().unwrap(),
            files: BTreeMap::new(),
        }
    }

    /// Returns a world on day 20, with snapshots of member 1 on day 0, and of member 2 on days 5 and 20.
    pub fn after_three_weeks(key: Option<ArchiveKey>) -> World {
        let mut world = World::new(key);
        world.pass_day(0, 1);
        world.pass_day(5, 2);
        world.pass_day(20, 2);
        world
    }

    /// Writes a WAL segment, and archives it with a snapshot that has an old file and a new one.
    pub fn pass_day(&mut self, number: i64, member: u128) {
        self.now = day(number);
        self.fill(SEGMENT_BYTES);
        self.commit(number);
        let snapshot = self.snapshot(member, &["old", &format!("day{number}")]);
        self.archive_wal();
        self.archive_snapshot(snapshot);
    }

    /// Appends a commit with the time of this day, and returns its end.
    pub fn commit(&mut self, day: i64) -> Lsn {
        self.append([0, 1], &(day * DAY_US).to_le_bytes())
    }

    /// Appends an `XLOG_NOOP`.
    pub fn fill(&mut self, bytes: usize) -> Lsn {
        self.append([0x20, 0], &vec![7; bytes])
    }

    fn append(&mut self, info_and_rmgr: [u8; 2], data: &[u8]) -> Lsn {
        let body = [&[254][..], &(data.len() as u32).to_le_bytes(), data].concat();
        let header = [
            &(24 + body.len() as u32).to_le_bytes()[..],
            &700_u32.to_le_bytes(),
            &self.last_record.0.to_le_bytes(),
            &info_and_rmgr,
            &[0, 0],
        ]
        .concat();
        let record = [
            &header[..],
            &crc32c::crc32c_append(crc32c::crc32c(&body), &header).to_le_bytes(),
            &body,
        ]
        .concat();
        let layout = WalLayout::new(&FACTS);
        self.previous_end = self.range().end;
        self.last_record = layout.next_record_start(self.previous_end);
        let mut builder = WalBuilder::new(FACTS, self.previous_end);
        builder
            .push(
                self.last_record,
                layout.record_end(self.last_record, &record).unwrap(),
                &record,
            )
            .unwrap();
        self.wal.extend(builder.take());
        builder.end()
    }

    /// Returns a member's snapshot at the end of the log. Files that do not exist yet are created.
    pub fn snapshot(&mut self, member: u128, paths: &[&str]) -> LocalSnapshot {
        self.snapshot_of(Share::WHOLE, member, paths)
    }

    pub fn snapshot_of(&mut self, share: Share, member: u128, paths: &[&str]) -> LocalSnapshot {
        let name = SnapshotName {
            applied: self.range().end,
            log_from: self.previous_end,
            share,
            id: Uuid::new_v4(),
        };
        let paths: Vec<String> = paths.iter().map(ToString::to_string).collect();
        for path in &paths {
            let file = self.disk.path().join(path);
            if !file.exists() {
                fs::write(&file, format!("secret pages of {path}")).unwrap();
            }
            self.files
                .entry(name)
                .or_default()
                .push((path.clone(), fs::read(file).unwrap()));
        }
        LocalSnapshot::new(
            self.disk.path(),
            paths,
            SegmentId(Uuid::from_u128(member)),
            name,
            "test".to_owned(),
        )
        .unwrap()
    }

    pub fn connect(&self, fault: Option<Fault>) -> (Arc<Client>, Archive) {
        let client = Arc::new(Client {
            content: Arc::clone(&self.content),
            now: self.now,
            fault,
            ..Client::default()
        });
        (
            Arc::clone(&client),
            Archive::new("memory".to_owned(), client, self.key.clone()),
        )
    }

    pub fn open(&self) -> VolumeArchive {
        block_on(self.connect(None).1.claim(&IDENTITY)).unwrap()
    }

    pub fn objects(&self) -> Content {
        self.content.lock().unwrap().clone()
    }

    pub fn set_objects(&self, objects: &Content) {
        self.content.lock().unwrap().clone_from(objects);
    }

    pub fn names(&self, part: &str) -> Vec<String> {
        self.objects()
            .into_keys()
            .filter(|name| name.contains(part))
            .collect()
    }

    pub async fn upload_wal(&self, archive: &VolumeArchive) -> Result<()> {
        let mut archived = archive.inventory().await?.end().max(self.kept_from);
        while archived < self.range().end {
            archived = archive
                .upload_wal(self, archived..self.range().end)
                .await?
                .range
                .end;
        }
        Ok(())
    }

    pub fn archive_wal(&self) {
        block_on(self.upload_wal(&self.open())).unwrap();
    }

    pub fn archive_snapshot(&self, mut snapshot: LocalSnapshot) {
        assert_eq!(
            block_on(self.open().upload_snapshot(&mut snapshot, self, self.now)).unwrap(),
            Uploaded::Complete
        );
    }

    pub fn plan(&self, target: Target) -> Result<RestorePlan> {
        block_on(self.open().plan_restore(target, &|_, _| {}))
    }

    /// Makes the requests of the tool and of a node. If they succeed, files and WAL must be the volume's, byte for byte.
    pub async fn restore(&self, archive: &Archive, target: Target, scratch: &Path) -> Result<RestorePlan> {
        let archive = archive.open(IDENTITY.volume).await?;
        let plan = archive.plan_restore(target, &|_, _| {}).await?;
        self.fetch(&archive, plan, scratch).await
    }

    /// Does the same for each share.
    pub fn restore_shares(&self, target: Target, count: Option<ShareCount>) -> Result<Vec<RestorePlan>> {
        let archive = self.open();
        let plans = block_on(archive.plan_shares(target, Lsn::MAX, count, &|_, _| {}))?;
        let fetch = |plan| block_on(self.fetch(&archive, plan, TempDir::new()?.path()));
        plans.into_iter().map(fetch).collect()
    }

    async fn fetch(&self, archive: &VolumeArchive, plan: RestorePlan, scratch: &Path) -> Result<RestorePlan> {
        let directory = scratch.join("files");
        archive
            .fetch_files(&archive.manifest(plan.snapshot).await?, &directory, &|_| {})
            .await?;
        for (path, content) in &self.files[&plan.snapshot] {
            assert!(fs::read(directory.join(path))? == *content, "{path} differs");
        }
        let (inventory, range) = (archive.inventory().await?, plan.snapshot.log_from..plan.end);
        let (mut records, mut builder) = (
            archive.records(&inventory, range.clone()),
            WalBuilder::new(FACTS, range.start),
        );
        while let Some(run) = records.next_run().await? {
            run.iter()
                .for_each(|(start, end, record)| builder.push(start, end, record).unwrap());
        }
        assert!(builder.take() == self.read(range)?, "the WAL differs");
        Ok(plan)
    }

    pub fn try_restore(&self, target: Target) -> Result<RestorePlan> {
        block_on(self.restore(&self.connect(None).1, target, TempDir::new()?.path()))
    }

    /// Checks that every complete snapshot has its files, and all WAL from there on.
    pub fn check_whole(&self, story: &dyn std::fmt::Debug) {
        let found = block_on(self.open().verify(&|_, _| {})).unwrap();
        assert!(found.problems.is_empty(), "{:?} after {story:#?}", found.problems);
    }
}
