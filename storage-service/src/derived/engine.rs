//! The engine of a complete base: the store, the in-memory state, and what the background threads share.
//!
//! ```text
//!  log --ingest--> index, overlay --coalesce--> store
//!                         \______ reads ______/
//! ```
//! Lock order: `state` before the store's views. While `state` is locked, there is no waiting for the log or the disk,
//! except to look up metadata.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use types::{BLOCK_SIZE, ClusterFacts, Lsn, PageKey, Share};

use crate::derived::background;
use crate::derived::background::cleanup::{HeldPages, HiddenFrom};
use crate::derived::content::base::ImportedBase;
use crate::derived::error::DerivedError;
use crate::derived::pages::unbuildable::UnbuildablePages;
use crate::derived::record_log::{LogView, RecordLog};
use crate::derived::settings::DerivedSettings;
use crate::derived::state::marks::Mark;
use crate::derived::state::meta_key::{MetaKey, MetaRange, VolumeItem};
use crate::derived::state::resets::{Dropped, Resets};
use crate::derived::state::{State, decode};
use crate::derived::store::{PageStore, Space, StoreView};
use crate::derived::wakeups::{Demand, Event};
use crate::disk::{Disk, RealDisk, Room};
use crate::memory::Claim;

/// However full the disk is, a round may collect this much.
const LEAST_DISK_ALLOWANCE: u64 = 32 << 20;

/// The store and the in-memory state of a complete base, shared by readers and the background threads.
pub struct Engine {
    /// As it was when the store was opened.
    pub base: ImportedBase,
    /// The number of the share that is indexed and served. It changes only under the state's write lock.
    pub share: AtomicU8,
    /// The share to which the store may narrow.
    pub permitted_share: Mutex<Share>,
    pub is_narrowing: AtomicBool,
    pub settings: DerivedSettings,
    pub store: Arc<dyn PageStore>,
    pub log: Arc<dyn RecordLog>,
    pub view: watch::Receiver<LogView>,
    pub state: RwLock<State>,
    pub indexed: IndexProgress,
    /// Why each kind of work stands still.
    stalled: Mutex<[Option<String>; 3]>,
    /// Set if the store has failed or a thread has panicked, so that everything must be opened again.
    pub has_failed: AtomicBool,
    /// The reason why the store must be replaced with a copy of a peer's, if it must.
    pub damage: Mutex<Option<String>>,
    /// Set while indexing waits for the copy of a database.
    pub is_copying_database: AtomicBool,
    /// Whether the index takes more than [`DerivedSettings::ample_index_bytes`]. Can be read without the state's lock.
    pub is_memory_short: AtomicBool,
    /// The index's part of the node's memory budget, if there is one.
    memory: Option<Claim>,
    /// The number of pages in the index. Can be read without the state's lock.
    pub indexed_pages: AtomicU64,
    /// Whether the disk has no space for what only lagging replicas need.
    pub is_disk_short: AtomicBool,
    /// How much of the disk the log and the pages of a round may take.
    disk_allowance: AtomicU64,
    /// Where the deletion of what a reset hides has stopped.
    pub hidden_from: Mutex<Option<HiddenFrom>>,
    pub held_pages: Mutex<HeldPages>,
    /// The directory of the store.
    pub directory: PathBuf,
    /// The directory for the files of past rounds.
    pub past_directory: PathBuf,
    /// When coalescing was last asked to pause for an attach.
    pub attach_expected_at: Mutex<Option<Instant>>,
    pub counters: Counters,
    pub unbuildable: UnbuildablePages,
    /// The end of a coalesced round.
    pub round_end: Event,
    /// What is wanted in the store. The coalescing thread sleeps here.
    pub store_demand: Demand,
    /// What readers want indexed. The indexing thread sleeps here while it lets records gather.
    pub index_demand: Demand,
    pub stop: AtomicBool,
    /// Wakes the indexing thread, which otherwise waits for the segment to report a change.
    pub wake_ingest: Notify,
}

/// The progress of indexing, for tasks that wait for it. It outlives an engine.
#[derive(Clone, Debug)]
pub struct IndexProgress {
    /// Follows `State::indexed`.
    pub all: watch::Sender<Lsn>,
    /// Like `all`, but does not advance while memory is short.
    pub with_room: watch::Sender<Lsn>,
}

impl Default for IndexProgress {
    fn default() -> Self {
        IndexProgress {
            all: watch::Sender::new(Lsn::INVALID),
            with_room: watch::Sender::new(Lsn::INVALID),
        }
    }
}

/// The work of a background thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BackgroundWork {
    Indexing = 0,
    Coalescing = 1,
    Reclaiming = 2,
}

impl std::fmt::Display for BackgroundWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            BackgroundWork::Indexing => "indexing",
            BackgroundWork::Coalescing => "coalescing",
            BackgroundWork::Reclaiming => "reclaiming",
        })
    }
}

/// Counters since the start, for people.
#[derive(Default, Debug)]
pub struct Counters {
    pub pages_served: AtomicU64,
    pub pages_failed: AtomicU64,
    pub pages_mended: AtomicU64,
    pub records_indexed: AtomicU64,
    pub wal_bytes_indexed: AtomicU64,
    pub images_written: AtomicU64,
    pub rounds: AtomicU64,
    pub round_rests: AtomicU64,
    pub index_full_waits: AtomicU64,
    /// Approximate number of page images that are kept only for readers at old positions.
    pub images_held: AtomicU64,
}

impl Counters {
    pub fn add(counter: &AtomicU64, number: u64) {
        counter.fetch_add(number, Ordering::Relaxed);
    }
}

impl Engine {
    /// Opens a store that a finished import or an earlier run left.
    ///
    /// # Errors
    /// The directory cannot be read or is damaged.
    pub fn open(
        directory: &Path,
        settings: DerivedSettings,
        log: Arc<dyn RecordLog>,
        view: watch::Receiver<LogView>,
        indexed: IndexProgress,
    ) -> Result<Engine, DerivedError> {
        let store: Arc<dyn PageStore> = open_store(directory, &settings)?.into();
        let (base, state) = recover(store.view().as_ref())?;
        indexed.all.send_replace(state.indexed);
        indexed.with_room.send_replace(state.indexed);
        let past_directory = directory.with_file_name("past");
        super::remove_directory(&past_directory);
        Ok(Engine {
            directory: directory.to_owned(),
            past_directory,
            indexed_pages: AtomicU64::new(0),
            is_disk_short: AtomicBool::new(false),
            disk_allowance: AtomicU64::new(u64::MAX),
            hidden_from: Mutex::default(),
            held_pages: Mutex::default(),
            unbuildable: UnbuildablePages::new(settings.clock.clone()),
            memory: settings.memory.as_ref().map(|budget| budget.indexes.claim()),
            share: AtomicU8::new(base.share.number()),
            permitted_share: Mutex::default(),
            is_narrowing: AtomicBool::new(base.is_narrowing),
            base,
            settings,
            store,
            log,
            view,
            state: RwLock::new(state),
            indexed,
            stalled: Mutex::default(),
            has_failed: AtomicBool::new(false),
            damage: Mutex::default(),
            is_copying_database: AtomicBool::new(false),
            is_memory_short: AtomicBool::new(false),
            attach_expected_at: Mutex::default(),
            counters: Counters::default(),
            round_end: Event::default(),
            store_demand: Demand::default(),
            index_demand: Demand::default(),
            stop: AtomicBool::new(false),
            wake_ingest: Notify::new(),
        })
    }

    pub fn facts(&self) -> &ClusterFacts {
        &self.base.facts
    }

    pub fn share(&self) -> Share {
        Share::from_number(self.share.load(Ordering::Acquire).into()).expect("the number of a share")
    }

    /// Refuses pages of other shares, which would read as zeros. The caller takes its view of the store under the same lock on the state.
    pub fn check_share(&self, _locked: &State, pages: &[PageKey]) -> Result<(), DerivedError> {
        let share = self.share();
        match pages.iter().find(|page| !share.holds(page)) {
            Some(&page) => Err(DerivedError::OtherShare { page, share }),
            None => Ok(()),
        }
    }

    pub fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Asks the threads to end.
    pub fn request_stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.wake_ingest.notify_one();
        self.store_demand.wake();
        self.round_end.notify();
        self.index_demand.wake();
    }

    /// Notes that a reader is waiting for `lsn` to be indexed.
    pub fn want_indexed(&self, lsn: Lsn) {
        if self.index_demand.raise(lsn) {
            // Indexing may be waiting for a round to free memory, which it no longer needs to do.
            self.round_end.notify();
        }
    }

    /// Returns the memory usage to compare with the limits of the settings. If the node's budget allows only a tenth of
    /// [`DerivedSettings::index_bytes`], each byte counts ten times. Resets count once, because a round may be unable to free them.
    ///
    /// On a small disk, the index also counts as full when its log and their pages fill their allowance there. So rounds begin
    /// sooner, and a load is slowed until its log has become pages.
    pub fn charged_bytes(&self, state: &State) -> usize {
        let (usual, resets) = (self.settings.index_bytes, state.resets.bytes());
        let allowance = self
            .memory
            .as_ref()
            .map_or(usual, |claim| claim.allowance().min(usual));
        let in_memory = match allowance < usual {
            true => (state.bytes() - resets).saturating_mul(usual) / allowance,
            false => state.bytes() - resets,
        };
        let on_disk = state.indexed.bytes_since(state.applied) + (state.index.len() * BLOCK_SIZE) as u64;
        let disk_share = on_disk as f64 / self.disk_allowance.load(Ordering::Relaxed) as f64;
        in_memory.max((disk_share * usual as f64) as usize) + resets
    }

    /// Allows a round half of the space that ordinary writes may still take.
    pub fn measure_disk(&self) {
        let limit = self.settings.disk_limit.as_ref().map(|limit| limit.room());
        let spare = RealDisk
            .room(&self.directory)
            .iter()
            .chain(&limit)
            .map(Room::spare_bytes)
            .min();
        let allowance = spare.map_or(u64::MAX, |bytes| (bytes / 2).max(LEAST_DISK_ALLOWANCE));
        self.disk_allowance.store(allowance, Ordering::Relaxed);
    }

    /// Whether even log that a reader is waiting for must wait for a round.
    ///
    /// The budget alone stops it only if the node has no memory left for indexes, and a round can free some. An attach needs the end of
    /// the log before any of that is known to be durable.
    pub fn is_full_for_readers(&self, state: &State) -> bool {
        let can_free = || {
            state
                .marks
                .at_or_below(self.persistable())
                .is_some_and(|mark| mark.lsn > state.applied)
        };
        let is_pool_full = self
            .memory
            .as_ref()
            .is_some_and(|claim| claim.pool_free_bytes() == 0);
        let limit = self.settings.index_bytes;
        state.bytes() > limit || (is_pool_full && self.charged_bytes(state) > limit && can_free())
    }

    /// Begins or ends a shortage if others have taken or freed memory or disk space.
    pub fn follow_allowance(&self) {
        let state = self.state.read();
        if self.is_short(&state) != self.is_memory_short.load(Ordering::Acquire) {
            self.publish_indexed(&state);
        }
    }

    fn is_short(&self, state: &State) -> bool {
        self.charged_bytes(state) > self.settings.ample_index_bytes()
    }

    /// Publishes the progress of indexing after the index or its memory usage has changed.
    pub fn publish_indexed(&self, state: &State) {
        self.indexed_pages
            .store(state.index.len() as u64, Ordering::Relaxed);
        self.indexed.all.send_replace(state.indexed);
        if let Some(claim) = &self.memory {
            claim.set_used(state.bytes());
        }
        let is_short = self.is_short(state);
        if !self.is_memory_short.swap(is_short, Ordering::AcqRel) && is_short {
            // This ends a pause for an attach.
            self.store_demand.wake();
        }
        self.indexed.with_room.send_modify(|with_room| {
            *with_room = if is_short {
                state.indexed.min(*with_room)
            } else {
                state.indexed
            };
        });
    }

    /// Notes why a thread cannot continue, and logs it once per reason.
    pub fn set_failure(&self, work: BackgroundWork, reason: &DerivedError) {
        self.settings.clock.note_activity();
        match reason {
            DerivedError::Store(_) | DerivedError::Panicked => self.has_failed.store(true, Ordering::Release),
            DerivedError::Damaged(problem) => *self.damage.lock() = Some(problem.clone()),
            _ => {}
        }
        self.note_stalled(work, Some(reason.to_string()));
    }

    /// Notes that the thread continues.
    pub fn clear_failure(&self, work: BackgroundWork) {
        self.note_stalled(work, None);
    }

    fn note_stalled(&self, work: BackgroundWork, reason: Option<String>) {
        let known = &mut self.stalled.lock()[work as usize];
        if *known != reason {
            match &reason {
                Some(reason) => tracing::error!(reason, "{work} stands still"),
                None => tracing::info!("{work} goes on"),
            }
            *known = reason;
        }
    }

    /// Why background work stands still; `None` if none does.
    pub fn stalled(&self) -> Option<String> {
        let stalled = self.stalled.lock();
        let reasons: Vec<&str> = stalled.iter().flatten().map(String::as_str).collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Sleeps for at most `duration`. A stop ends the sleep early.
    pub fn pause(&self, duration: Duration) {
        self.store_demand.sleep(duration, |_| self.is_stopping());
    }

    /// Sleeps until a round of coalescing ends, but no longer than `timeout`.
    pub fn wait_for_round(&self, timeout: Duration) {
        self.round_end.wait(timeout, || self.is_stopping());
    }

    /// Returns the LSN up to which state may be persisted: no cut can undo it, and the writer no longer reads below it.
    pub fn persistable(&self) -> Lsn {
        let view = *self.view.borrow();
        let mut limit = view.vdl.min(view.scl);
        if view.pgmrpl.is_valid() {
            limit = limit.min(view.pgmrpl);
        }
        limit
    }

    /// Requests that everything up to `lsn` be persisted, and wakes the coalescing thread.
    pub fn want_applied(&self, lsn: Lsn) {
        if !self.store_demand.raise(lsn) {
            self.store_demand.wake();
        }
    }

    /// Returns the error for a position that is not indexed yet.
    pub fn not_indexed(&self, asked: Lsn, indexed: Lsn) -> DerivedError {
        DerivedError::NotIndexed {
            asked,
            indexed,
            reason: self.stalled(),
        }
    }

    /// Goes back to `to` or to an earlier position; see [`State::cut`].
    pub fn cut(&self, to: Lsn) {
        let mut state = self.state.write();
        state.cut(to);
        self.publish_indexed(&state);
        self.wake_ingest.notify_one();
    }

    /// Returns the floor of the log: records that end at or below it are no longer needed here. WAL is served from the
    /// start of the WAL segment in which the persisted state ends.
    pub fn log_floor(&self) -> Lsn {
        let applied = self.state.read().applied;
        let segment_start = applied.0 - applied.0 % u64::from(self.base.facts.wal_segment_bytes);
        Lsn(segment_start)
    }
}

/// Opens the store on a background thread, so that the store's own threads also yield to the foreground.
pub(super) fn open_store(
    directory: &Path,
    settings: &DerivedSettings,
) -> Result<Box<dyn PageStore>, DerivedError> {
    let (directory, settings) = (directory.to_owned(), settings.limited_store());
    let open = move || settings.open(&directory);
    let thread = background::spawn("open store".to_owned(), open)
        .map_err(|error| DerivedError::Store(format!("opening the page store: {error}")))?;
    // The store's engine panics on some kinds of damaged files.
    let opened = thread.join();
    Ok(opened
        .map_err(|_| DerivedError::Damaged("the storage engine panics when opening it".to_owned()))??)
}

/// Reads the base and the state from the store.
pub(super) fn recover(view: &dyn StoreView) -> Result<(ImportedBase, State), DerivedError> {
    let item = |item: VolumeItem| -> Result<_, DerivedError> {
        let found = view.newest(Space::Meta, &MetaKey::Volume(item).to_bytes(), Lsn::MAX)?;
        let missing = || DerivedError::Damaged(format!("{item:?} is missing"));
        decode(&found.ok_or_else(missing)?.1)?.ok_or_else(missing)
    };
    let base = ImportedBase::from_bytes(&item(VolumeItem::Base)?)?;
    let applied = Mark::from_bytes(&item(VolumeItem::Applied)?)
        .ok_or_else(|| DerivedError::Damaged("the persisted position".to_owned()))?;
    let mut resets = Resets::default();
    let range = MetaRange::resets();
    for version in view.scan(Space::Meta, &range.from, &range.to) {
        let (version, value) = version?;
        let damaged = || DerivedError::Damaged("a reset".to_owned());
        let Some(MetaKey::Reset { lsn, number }) = MetaKey::from_bytes(&version.key) else {
            return Err(damaged());
        };
        let value = decode(&value)?.ok_or_else(damaged)?;
        resets.restore((lsn, number), Dropped::from_bytes(&value).ok_or_else(damaged)?);
    }
    let state = State::new(applied, &base.facts, resets);
    Ok((base, state))
}
