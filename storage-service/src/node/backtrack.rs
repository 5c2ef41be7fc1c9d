//! Snapshots that a segment keeps with their log, so that a clone can begin at an earlier LSN.
//!
//! ```text
//! backtrack/<applied>-<log_from>/     in hexadecimal; its age is that of the directory
//!                               /base the ID of the import that it grew from, except up to release 0.2.0
//! ```
//! A snapshot covers every LSN since it was made, so the newest one that is older than the window is the oldest to keep. When
//! the disk is short of room, the oldest ones are removed and none is made.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use parking_lot::Mutex;
use quorum::values::ValueName;
use types::Lsn;
use uuid::Uuid;

use super::NodeConfig;
use crate::derived::{Derived, DerivedError, OpenSnapshot, Snapshot, remove_directory};
use crate::disk::{Disk, RealDisk};
use crate::log::{DiskPressure, HotLog, LogHold};
use crate::segment::Segment;
use crate::tasks::resume_panic;

/// How many snapshots to make in the length of a window. Each may come to cost as much as the page store.
const SNAPSHOTS_PER_WINDOW: u32 = 3;
/// How often to check whether a snapshot is to be made or removed.
const INTERVAL: Duration = Duration::from_secs(1);
const UNFINISHED: &str = "new";
const BASE_FILE: &str = "base";

/// The kept snapshots of one segment.
pub struct Backtrack {
    dir: PathBuf,
    /// How far back to reach. Nothing is kept if it is zero.
    window: Duration,
    /// The same once the volume is a database.
    database_window: Duration,
    log: Arc<HotLog>,
    /// Oldest first. Locked while a snapshot is open.
    kept: Mutex<Vec<KeptSnapshot>>,
}

struct KeptSnapshot {
    dir: PathBuf,
    applied: Lsn,
    log_from: Lsn,
    base: Option<Uuid>,
    made: SystemTime,
    _log: LogHold,
}

impl KeptSnapshot {
    fn load(dir: &Path, log: &HotLog) -> Option<KeptSnapshot> {
        let (applied, log_from) = dir.file_name()?.to_str()?.split_once('-')?;
        let lsn = |text| u64::from_str_radix(text, 16).ok().map(Lsn);
        let log_from = lsn(log_from)?;
        Some(KeptSnapshot {
            dir: dir.to_owned(),
            applied: lsn(applied)?,
            log_from,
            base: fs::read_to_string(dir.join(BASE_FILE))
                .ok()
                .and_then(|id| id.parse().ok()),
            made: dir.metadata().ok()?.modified().ok()?,
            _log: log.hold(log_from),
        })
    }

    /// Ages must outlast the process, so they come from the wall clock. A wrong one changes only how much is kept.
    fn age(&self) -> Duration {
        self.made.elapsed().unwrap_or_else(|ahead| ahead.duration())
    }
}

impl Backtrack {
    pub(super) const TASK: &str = "keeping snapshots for clones";
    /// The name of the snapshots' directory in that of the segment.
    pub(super) const DIRECTORY: &str = "backtrack";

    /// Whether the segment in this directory has snapshots. Blocks.
    pub(super) fn has_snapshots(segment: &Path) -> bool {
        fs::read_dir(segment.join(Backtrack::DIRECTORY)).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Finds the snapshots in `dir`, and holds their log. Blocks.
    pub(super) fn open(dir: PathBuf, config: &NodeConfig, segment: &Segment) -> Backtrack {
        let mut backtrack = Backtrack {
            dir,
            window: config.backtrack,
            database_window: config.backtrack.max(config.database_backtrack),
            log: Arc::clone(segment.log()),
            kept: Mutex::default(),
        };
        let (window, kept) = (backtrack.window_of(segment), backtrack.kept.get_mut());
        for entry in fs::read_dir(&backtrack.dir).into_iter().flatten().flatten() {
            match KeptSnapshot::load(&entry.path(), segment.log()) {
                Some(snapshot) if !window.is_zero() => kept.push(snapshot),
                _ => remove_directory(&entry.path()),
            }
        }
        kept.sort_by_key(|snapshot| snapshot.applied);
        backtrack
    }

    fn window_of(&self, segment: &Segment) -> Duration {
        match segment.value_file(ValueName::Database).record() {
            Some(_) => self.database_window,
            None => self.window,
        }
    }

    /// Returns the position of the oldest snapshot.
    pub(super) fn oldest(&self) -> Option<Lsn> {
        self.kept.lock().first().map(|snapshot| snapshot.applied)
    }

    /// Fills `root` with the newest snapshot at or below `lsn`, if there is one. Blocks.
    pub(super) fn duplicate(
        &self,
        lsn: Lsn,
        root: &Path,
        derived: &Derived,
    ) -> Result<Option<Snapshot>, DerivedError> {
        let kept = self.kept.lock();
        let Some(snapshot) = kept.iter().rfind(|snapshot| snapshot.applied <= lsn) else {
            return Ok(None);
        };
        OpenSnapshot::open(&snapshot.dir, derived.settings())?
            .duplicate(root)
            .map(Some)
    }

    /// Makes and removes snapshots until the task is aborted.
    pub(super) async fn run(self: Arc<Self>, segment: Arc<Segment>, derived: Arc<Derived>) {
        if self.database_window.is_zero() {
            return;
        }
        let clock = &derived.settings().clock;
        while self.window_of(&segment).is_zero() {
            clock.tick(INTERVAL).await;
        }
        loop {
            let window = self.window_of(&segment);
            let (this, derived) = (Arc::clone(&self), Arc::clone(&derived));
            let round =
                tokio::task::spawn_blocking(move || this.round(&derived, window, this.log.disk_pressure()));
            let Ok(outcome) = round.await.map_err(resume_panic) else {
                return;
            };
            segment.tasks.note(Backtrack::TASK, &outcome);
            if let Err(error) = outcome {
                tracing::warn!(%error, "could not make a snapshot in {}", self.dir.display());
            }
            clock.tick(INTERVAL).await;
        }
    }

    fn round(&self, derived: &Derived, window: Duration, pressure: DiskPressure) -> io::Result<()> {
        let mut kept = self.kept.lock();
        let outdated = kept
            .iter()
            .rposition(|snapshot| snapshot.age() >= window)
            .unwrap_or(0);
        let without_log = kept.partition_point(|snapshot| snapshot.log_from < self.log.begin());
        // An import that no writer has used can be replaced with another one.
        let base = derived.base().map(|imported| imported.base.id);
        let replaced =
            kept.partition_point(|snapshot| snapshot.base.zip(base).is_some_and(|(own, base)| own != base));
        let in_the_way = match pressure {
            DiskPressure::Low => 0,
            DiskPressure::Short => kept.len().min(1),
            DiskPressure::Full => kept.len(),
        };
        if in_the_way > 0 {
            tracing::warn!(
                "the disk is nearly full: removing snapshots from {}",
                self.dir.display()
            );
        }
        let unfinished = self.dir.join(UNFINISHED);
        for snapshot in kept.drain(..outdated.max(without_log).max(replaced).max(in_the_way)) {
            // A crash must not leave half of a snapshot under its name.
            let is_renamed = fs::rename(&snapshot.dir, &unfinished).is_ok();
            remove_directory(if is_renamed { &unfinished } else { &snapshot.dir });
        }
        let applied = derived.applied_lsn();
        let is_due = kept
            .last()
            .is_none_or(|last| last.applied < applied && last.age() >= window / SNAPSHOTS_PER_WINDOW);
        if is_due && pressure == DiskPressure::Low && applied.is_valid() && derived.damage().is_none() {
            kept.extend(
                self.make(derived, &unfinished)
                    .inspect_err(|_| remove_directory(&unfinished))?,
            );
        }
        Ok(())
    }

    fn make(&self, derived: &Derived, unfinished: &Path) -> io::Result<Option<KeptSnapshot>> {
        let _whole_log = self.log.hold(Lsn::INVALID);
        let Snapshot {
            base,
            applied,
            log_from,
        } = derived.snapshot(unfinished).map_err(io::Error::other)?;
        RealDisk.replace(&unfinished.join(BASE_FILE), base.base.id.to_string().as_bytes())?;
        let dir = self.dir.join(format!("{:016x}-{:016x}", applied.0, log_from.0));
        fs::rename(unfinished, &dir)?;
        fs::File::open(&self.dir)?.sync_all()?;
        Ok(KeptSnapshot::load(&dir, &self.log))
    }
}
