//! Derived state: the pages, the sizes and everything else that a compute needs as of an LSN, computed from the log.
//!
//! ```text
//!  log --ingest--> index + overlay (memory) --coalesce--> page store (disk)
//!                          \____________ reads ____________/
//! ```
//! Guarantees: an answer is for exactly the requested LSN, or an error. The store never holds the effect of a record
//! above min(VDL, SCL), so no cut can undo what it holds. This module knows nothing about epochs, peers and requests;
//! the services check access rights. A node starts even if its store is unusable: the segment votes with its log alone,
//! and the node replaces the store with a copy of a peer's.

pub(crate) mod background;
mod content;
mod downgrade;
mod engine;
mod error;
mod pages;
mod read_point;
mod record_log;
mod scrub;
mod settings;
mod snapshots;
mod space;
mod state;
pub mod store;
mod wakeups;

use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use quorum::quota::VolumeSize;
use tokio::sync::watch;
use types::{Base, ClusterFacts, ComputeId, ContentItem, Lsn, PageKey, RelFork, Share};
use wal::Page;

pub use content::base::ImportedBase;
pub use content::compute_image::{ImagePart, ImageScope, OmittedFiles};
pub(crate) use downgrade::downgrade;
pub use error::DerivedError;
pub use pages::read_pages::ReadPage;
pub use pages::unbuildable::UnbuildablePage;
pub use pages::unchanged::BLOCKS as UNCHANGED_BLOCKS;
pub use read_point::ReadPoint;
pub use record_log::{LogPosition, LogRecords, LogView, RecordLog};
pub use scrub::ScrubProgress;
pub use settings::DerivedSettings;
pub use snapshots::{
    CopyProgress, IncomingSnapshot, LentSnapshot, ListedFile, MAX_SNAPSHOTS, OpenSnapshot, SNAPSHOT_FORMATS,
    Siblings, Snapshot, SnapshotListing,
};
pub(crate) use snapshots::{is_known_format, remove_directory};
pub(crate) use space::SpaceCheck;
pub use state::redo_threads::RedoThreads;
pub use wal::{page_checksum, set_page_checksum};

use content::import::Import;
use engine::{BackgroundWork, Engine, IndexProgress};

use state::replicas::Reads;
use store::{Space, StoreError};

/// Statistics of the derived state, for people.
#[derive(Clone, Debug, Default)]
pub struct DerivedStats {
    pub indexed: Lsn,
    pub applied: Lsn,
    /// Reads below this LSN are refused.
    pub floor: Lsn,
    pub store_bytes: u64,
    /// Memory used by the index, the overlay and the resets.
    pub memory_bytes: u64,
    pub indexed_pages: u64,
    pub pages_served: u64,
    pub pages_failed: u64,
    /// Number of pages that currently cannot be built here. `unbuildable_because` has the reason for one of them.
    pub pages_unbuildable: u64,
    pub unbuildable_because: Option<String>,
    /// Number of pages that were replaced with a peer's copy.
    pub pages_mended: u64,
    pub records_indexed: u64,
    pub wal_bytes_indexed: u64,
    pub images_written: u64,
    pub rounds: u64,
    /// Number of times that building pages has rested because records were arriving.
    pub round_rests: u64,
    /// Number of times that indexing had to wait for memory.
    pub index_full_waits: u64,
    /// Why indexing or coalescing stands still; `None` if neither does.
    pub stalled: Option<String>,
    pub copy: CopyProgress,
    pub scrub: ScrubProgress,
}

impl DerivedStats {
    /// What a person has to know: how far a copy is, why work stands still, or which pages are refused.
    pub fn trouble(&self) -> Option<String> {
        if self.copy.total_bytes > 0 {
            let (copied, total) = (
                self.copy.copied_bytes >> 20,
                self.copy.total_bytes.div_ceil(1 << 20),
            );
            return Some(format!("copying its pages from a peer: {copied} of {total} MB"));
        }
        let refused = |why: &String| {
            format!(
                "{} pages cannot be built here and are refused: {why}",
                self.pages_unbuildable
            )
        };
        self.stalled
            .clone()
            .or_else(|| self.unbuildable_because.as_ref().map(refused))
    }
}

/// The derived state of one segment.
pub struct Derived {
    root: PathBuf,
    settings: DerivedSettings,
    log: Arc<dyn RecordLog>,
    view: watch::Receiver<LogView>,
    indexed: IndexProgress,
    running: RwLock<Option<Running>>,
    /// Set while the store of the complete base is being opened, and after that has failed.
    is_waiting_for_store: AtomicBool,
    /// The reason why there is no engine although there should be one.
    unusable: Mutex<Option<Unusable>>,
    /// Number of times that the store was opened again in quick succession.
    reopened: AtomicU32,
    import: Mutex<Option<Import>>,
    is_shut_down: watch::Sender<bool>,
    lent: snapshots::LentSnapshots,
    copy: Arc<Mutex<CopyProgress>>,
    scrub: Mutex<ScrubProgress>,
    pub(crate) tasks: crate::tasks::Tasks,
}

/// A store that exists, or should exist, but serves no pages.
#[derive(Clone, Debug)]
struct Unusable {
    why: String,
    /// Opening it again will not help.
    is_damaged: bool,
}

/// The number of consecutive attempts to open the store after which all of it is read, because its engine stops at the
/// first corrupt place without reporting it.
const ATTEMPTS_BEFORE_CHECK: u32 = 3;
/// How long a store must work before the attempts are counted from zero again.
const FAILS_NO_MORE: Duration = Duration::from_secs(600);

/// An engine and its threads.
struct Running {
    engine: Arc<Engine>,
    since: Instant,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    fn start(engine: Engine) -> Result<Running, DerivedError> {
        let engine = Arc::new(engine);
        let mut running = Running {
            engine,
            since: Instant::now(),
            threads: Vec::new(),
        };
        running.spawn(BackgroundWork::Indexing, background::ingest::run)?;
        running.spawn(BackgroundWork::Coalescing, background::coalesce::run)?;
        running.spawn(BackgroundWork::Reclaiming, background::reclaim::run)?;
        Ok(running)
    }

    /// Starts a background thread. A panic ends the thread but not the node, which continues to keep the log.
    /// [`Derived::try_store_again`] then starts the thread again.
    fn spawn(&mut self, work: BackgroundWork, body: fn(&Arc<Engine>)) -> Result<(), DerivedError> {
        let engine = Arc::clone(&self.engine);
        let thread = background::spawn(work.to_string(), move || {
            let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| body(&engine)));
            if outcome.is_err() {
                engine.set_failure(work, &DerivedError::Panicked);
            }
        })
        .map_err(|error| DerivedError::Store(format!("starting a thread: {error}")))?;
        self.threads.push(thread);
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.engine.request_stop();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread of the derived state ended with a panic");
            }
        }
    }
}

impl Derived {
    /// Opens the directory. Reads fail as long as there is no complete base from an import, or its store is unusable.
    pub fn open(
        root: &Path,
        settings: DerivedSettings,
        log: Arc<dyn RecordLog>,
        view: watch::Receiver<LogView>,
    ) -> Derived {
        let derived = Derived {
            root: root.to_owned(),
            settings,
            log,
            view,
            indexed: IndexProgress::default(),
            running: RwLock::new(None),
            is_waiting_for_store: AtomicBool::new(false),
            unusable: Mutex::new(None),
            reopened: AtomicU32::new(0),
            import: Mutex::new(None),
            is_shut_down: watch::Sender::new(false),
            lent: snapshots::LentSnapshots::open(root),
            copy: Arc::default(),
            tasks: crate::tasks::Tasks::default(),
            scrub: Mutex::new(ScrubProgress::load(root)),
        };
        if let Err(error) = derived.open_current() {
            tracing::error!(%error, "the page store cannot be used: this node keeps the log and serves no pages");
        }
        derived
    }

    /// Opens the complete store, if there is one.
    fn open_current(&self) -> Result<(), DerivedError> {
        self.is_waiting_for_store.store(true, Ordering::Release);
        let opened = content::import::make_directory(&self.root)
            .and_then(|()| content::import::current_store(&self.root))
            .and_then(|directory| directory.map_or(Ok(()), |directory| self.start(&directory)));
        let unusable = opened.as_ref().err().map(|error| Unusable {
            why: error.to_string(),
            is_damaged: matches!(error, DerivedError::Damaged(_)),
        });
        if unusable.is_some() {
            // Writers do not wait for an index that makes no progress.
            self.indexed.all.send_replace(Lsn::INVALID);
            self.indexed.with_room.send_replace(Lsn::INVALID);
        } else {
            self.is_waiting_for_store.store(false, Ordering::Release);
        }
        *self.unusable.lock() = unusable;
        opened
    }

    /// Whether there is no store, not even one that may still be opened.
    pub fn has_no_store(&self) -> bool {
        self.running.read().is_none()
            && !self.is_waiting_for_store.load(Ordering::Acquire)
            && self.unusable.lock().is_none()
    }

    /// Notes that the store is missing or does not match the log, so that it is replaced with a copy of a peer's.
    pub fn set_damaged(&self, why: String) {
        self.settings.clock.note_activity();
        if let Some(running) = &*self.running.read() {
            *running.engine.damage.lock() = Some(why);
            return;
        }
        *self.unusable.lock() = Some(Unusable {
            why,
            is_damaged: true,
        });
    }

    /// Returns the reason why the store must be replaced with a copy of a peer's, if it must.
    pub fn damage(&self) -> Option<String> {
        if let Some(running) = &*self.running.read() {
            return running.engine.damage.lock().clone();
        }
        let unusable = self.unusable.lock();
        let damaged = unusable.as_ref().filter(|unusable| unusable.is_damaged);
        damaged.map(|unusable| unusable.why.clone())
    }

    /// Returns the reason why indexing or coalescing stands still, or why an undamaged store cannot be opened.
    pub fn failure(&self) -> Option<String> {
        match self.engine() {
            Ok(engine) => engine.stalled(),
            Err(DerivedError::NoPages(why)) if self.damage().is_none() => Some(why),
            Err(_) => None,
        }
    }

    /// Reads the whole store if it fails repeatedly, and notes the first place that cannot be read. Blocks on disk I/O
    /// for a long time.
    pub fn check_failing_store(&self) {
        if self.reopened.load(Ordering::Acquire) < ATTEMPTS_BEFORE_CHECK {
            return;
        }
        self.reopened.store(0, Ordering::Release);
        let Ok(engine) = self.engine() else { return };
        tracing::warn!("the page store fails repeatedly, reading all of it");
        let view = engine.store.view();
        for space in [Space::Meta, Space::Pages] {
            for version in view.scan(space, &[], background::cleanup::END_OF_KEYS) {
                if let Err(StoreError::Damaged(problem)) = version {
                    return self.set_damaged(problem);
                }
                if engine.is_stopping() {
                    return;
                }
            }
        }
    }

    fn start(&self, directory: &Path) -> Result<(), DerivedError> {
        self.settings.clock.note_activity();
        // The old threads must end before new ones start. The lock is not held while they do, nor while the store is
        // opened, which takes seconds for a large one: network tasks request the engine, and must learn immediately
        // that there is none.
        self.is_waiting_for_store.store(true, Ordering::Release);
        let before = self.running.write().take();
        drop(before);
        let engine = Engine::open(
            directory,
            self.settings.clone(),
            Arc::clone(&self.log),
            self.view.clone(),
            self.indexed.clone(),
        )?;
        let running = Running::start(engine)?;
        *self.running.write() = Some(running);
        self.is_waiting_for_store.store(false, Ordering::Release);
        *self.unusable.lock() = None;
        Ok(())
    }

    fn engine(&self) -> Result<Arc<Engine>, DerivedError> {
        if let Some(running) = &*self.running.read() {
            return Ok(Arc::clone(&running.engine));
        }
        Err(match &*self.unusable.lock() {
            Some(unusable) => DerivedError::NoPages(unusable.why.clone()),
            None => DerivedError::NoBase,
        })
    }

    /// Returns the complete base, if there is one.
    pub fn base(&self) -> Option<ImportedBase> {
        self.engine().ok().map(|engine| ImportedBase {
            share: engine.share(),
            is_narrowing: engine.is_narrowing.load(Ordering::Acquire),
            ..engine.base
        })
    }

    /// Returns the share whose pages are served, or `None` without an intact store.
    pub fn share(&self) -> Option<Share> {
        let running = self.running.read();
        let engine = &running.as_ref()?.engine;
        engine.damage.lock().is_none().then(|| engine.share())
    }

    /// Lets the store delete the pages outside `share` in the background, if it has all of that share. This cannot be undone.
    pub fn narrow(&self, share: Share) {
        if let Ok(engine) = self.engine()
            && std::mem::replace(&mut *engine.permitted_share.lock(), share) != share
        {
            engine.store_demand.wake();
        }
    }

    /// Begins an import and discards an unfinished one. A complete base stays until the new import is finished.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn begin_import(&self, base: Base, facts: ClusterFacts) -> Result<(), DerivedError> {
        self.begin_import_of_share(base, facts, Share::WHOLE)
    }

    /// Like [`Derived::begin_import`], and leaves out the pages of other shares.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn begin_import_of_share(
        &self,
        base: Base,
        facts: ClusterFacts,
        share: Share,
    ) -> Result<(), DerivedError> {
        self.begin_import_from(None, base, facts, share)
    }

    /// Like [`Derived::begin_import_of_share`]. An origin is another volume's state on the same file system, with the LSN at which
    /// it is persisted. [`Derived::import_shared_forks`] names what the base has from it.
    ///
    /// # Errors
    /// The directory cannot be used, or the origin does not fit.
    #[doc(hidden)]
    pub fn begin_import_from(
        &self,
        origin: Option<(&Derived, Lsn)>,
        base: Base,
        facts: ClusterFacts,
        share: Share,
    ) -> Result<(), DerivedError> {
        let base = ImportedBase {
            base,
            facts,
            copied: None,
            forked_at: None,
            share,
            is_narrowing: false,
        };
        let mut import = self.import.lock();
        *import = None;
        *import = Some(Import::begin(&self.root, base, origin, &self.settings)?);
        Ok(())
    }

    /// Adds items to the import of `base`, in any order.
    ///
    /// # Errors
    /// No import of `base` was begun, an item is malformed, or the disk fails. The import is then void.
    pub fn import_items(&self, base: Base, items: Vec<ContentItem>) -> Result<(), DerivedError> {
        self.add_to_import(base, |import| import.add(items))
    }

    /// Adds forks of the origin, each with its size, to the import of `base`.
    ///
    /// # Errors
    /// As for [`Derived::import_items`], or the origin has no such fork.
    #[doc(hidden)]
    pub fn import_shared_forks(&self, base: Base, forks: &[(RelFork, u32)]) -> Result<(), DerivedError> {
        self.add_to_import(base, |import| import.share(forks))
    }

    fn add_to_import(
        &self,
        base: Base,
        add: impl FnOnce(&mut Import) -> Result<(), DerivedError>,
    ) -> Result<(), DerivedError> {
        let mut import = self.import.lock();
        let begun = import.as_mut().filter(|import| import.base().base == base);
        let begun = begun.ok_or_else(not_begun)?;
        let added = match self.is_near_its_limit() {
            true => Err(DerivedError::Import(
                "the cluster is too large for the node's max_segment_bytes".to_owned(),
            )),
            false => add(begun),
        };
        if added.is_err() {
            *import = None;
        }
        added
    }

    /// Syncs the import and makes it the base. Reads begin at its LSN.
    ///
    /// # Errors
    /// As for [`Derived::import_items`], or something is missing.
    pub fn finish_import(&self, base: Base) -> Result<ImportedBase, DerivedError> {
        // Held until the end, because beginning another import removes everything that is not complete.
        let mut held = self.import.lock();
        let import = held.take_if(|import| import.base().base == base);
        let import = import.ok_or_else(not_begun)?;
        let base = *import.base();
        let directory = import.finish()?;
        self.start(&directory)?;
        if let Err(error) = content::import::remove_replaced(&self.root) {
            tracing::warn!(%error, "could not remove the page store that was replaced");
        }
        Ok(base)
    }

    /// Durably discards the base and all pages.
    ///
    /// # Errors
    /// The disk fails.
    pub fn discard(&self) -> Result<(), DerivedError> {
        let mut import = self.import.lock();
        *import = None;
        let running = self.running.write().take();
        drop(running);
        self.indexed.all.send_replace(Lsn::INVALID);
        self.indexed.with_room.send_replace(Lsn::INVALID);
        content::import::remove_all(&self.root)?;
        self.open_current()
    }

    /// Goes back to `to`, which is at or above every VDL that was ever reported. Records above it no longer count.
    /// Returns once no read can see them.
    pub fn cut(&self, to: Lsn) {
        if let Ok(engine) = self.engine() {
            engine.cut(to);
        }
    }

    /// Returns a receiver that follows the last position up to which pages can be read.
    pub fn indexed(&self) -> watch::Receiver<Lsn> {
        self.indexed.all.subscribe()
    }

    /// Returns a receiver that follows the position up to which the log was indexed while memory was not short. Log
    /// after it is indexed without waiting for memory, unless there is too much of it.
    pub fn indexed_with_room(&self) -> watch::Receiver<Lsn> {
        self.indexed.with_room.subscribe()
    }

    /// Waits until `lsn` is indexed, but no longer than `timeout`. Returns the position indexed by then. Does not
    /// wait if there are no pages, so that the reader can ask another node.
    pub async fn wait_indexed(&self, lsn: Lsn, timeout: Duration) -> Lsn {
        if !self.indexed_lsn().is_valid() {
            return Lsn::INVALID;
        }
        if *self.indexed.all.borrow() < lsn
            && let Ok(engine) = self.engine()
        {
            engine.want_indexed(lsn);
        }
        let mut indexed = self.indexed();
        let reached = indexed.wait_for(|indexed| *indexed >= lsn);
        match tokio::time::timeout(timeout, reached).await {
            Ok(Ok(indexed)) => *indexed,
            _ => *self.indexed.all.borrow(),
        }
    }

    /// Returns how long a read may wait for records that are on their way.
    pub fn read_wait(&self) -> Duration {
        self.settings.read_wait
    }

    /// Whether indexing waits for the copy of a database, and no failure stops it. The copy itself begins only when a writer
    /// has reported that it no longer reads below the record.
    pub fn is_copying_database(&self) -> bool {
        let is_copying = |engine: Arc<Engine>| engine.is_copying_database.load(Ordering::Relaxed);
        self.engine().is_ok_and(is_copying) && self.stats().stalled.is_none()
    }

    pub fn settings(&self) -> &DerivedSettings {
        &self.settings
    }

    pub fn indexed_lsn(&self) -> Lsn {
        *self.indexed.all.borrow()
    }

    /// Returns the end of the last record whose effects are on disk.
    pub fn applied_lsn(&self) -> Lsn {
        self.engine()
            .map_or(Lsn::INVALID, |engine| engine.state.read().applied)
    }

    /// Returns the floor of the log: records that end at or below it are needed neither for the derived state nor for
    /// rebuilding WAL. A segment that waits for a peer's snapshot needs all of its log.
    pub fn log_floor(&self) -> Lsn {
        if self.copy.lock().total_bytes > 0 {
            return Lsn::INVALID;
        }
        self.engine().map_or(Lsn::INVALID, |engine| engine.log_floor())
    }

    /// Returns the start of the oldest WAL segment from which on all WAL can be served, if the log begins at `log_begin`.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// There is no page store, or it fails.
    pub fn wal_start(&self, log_begin: Lsn) -> Result<Lsn, DerivedError> {
        content::wal_bytes::wal_start(self.engine()?.as_ref(), log_begin)
    }

    /// Returns a page as of `at`, which must be indexed. Blocks on disk I/O.
    ///
    /// # Errors
    /// `at` is not kept or not indexed, or the disk fails.
    pub fn page(&self, key: PageKey, at: Lsn) -> Result<ReadPage, DerivedError> {
        pages::read_pages::page(self.engine()?.as_ref(), key, at)
    }

    /// Returns pages as of `at`, in the order of `keys`. Blocks on disk I/O.
    ///
    /// # Errors
    /// As for [`Derived::page`].
    pub fn pages(&self, keys: &[PageKey], at: Lsn) -> Result<Vec<ReadPage>, DerivedError> {
        pages::read_pages::pages(self.engine()?.as_ref(), keys, at)
    }

    /// Returns those pages as of `at` that are stored as compressed images and need no redo, in the form of `Page.compressed` on the
    /// wire. Blocks on disk I/O.
    ///
    /// # Errors
    /// As for [`Self::pages`].
    pub fn compressed_pages(
        &self,
        keys: &[PageKey],
        at: Lsn,
    ) -> Result<Vec<Option<bytes::Bytes>>, DerivedError> {
        pages::read_pages::compressed_pages(self.engine()?.as_ref(), keys, at)
    }

    /// Returns which blocks, of at most [`UNCHANGED_BLOCKS`] from `first_block` on, have not been changed by any record
    /// that ends above `since`: one bit for each. The log must be indexed up to `at` or further. Blocks on disk I/O.
    ///
    /// # Errors
    /// `at` is not indexed, or the disk fails.
    pub fn unchanged(
        &self,
        fork: RelFork,
        first_block: u32,
        since: Lsn,
        at: Lsn,
    ) -> Result<u128, DerivedError> {
        pages::unchanged::unchanged(self.engine()?.as_ref(), fork, first_block, since, at)
    }

    /// Returns pages that cannot be built here, up to `limit` of them.
    pub fn unbuildable_pages(&self, limit: usize) -> Vec<UnbuildablePage> {
        self.engine()
            .map_or_else(|_| Vec::new(), |engine| engine.unbuildable.first(limit).0)
    }

    /// Replaces a page that cannot be built here with a peer's copy as of `at`. Returns whether the copy was taken.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    /// `at` is not durable, not indexed or not kept, or the disk fails.
    pub fn take_copy(&self, key: PageKey, copy: &Page, at: Lsn) -> Result<bool, DerivedError> {
        pages::take_copy::take_copy(self.engine()?.as_ref(), key, copy, at)
    }

    /// Returns the number of blocks of a fork as of `at`, or `None` if the fork does not exist. Blocks on disk I/O.
    ///
    /// # Errors
    /// As for [`Derived::page`].
    pub fn relation_size(&self, fork: RelFork, at: Lsn) -> Result<Option<u32>, DerivedError> {
        pages::read_pages::size(self.engine()?.as_ref(), fork, at)
    }

    /// Returns the volume's size at the end of the index, and the number of its forks. Blocks on disk I/O.
    pub(crate) fn volume_size(&self) -> Result<(VolumeSize, u32), DerivedError> {
        content::compute_image::volume_size(self.engine()?.as_ref())
    }

    /// Passes everything that a compute needs as of `at`, besides relation pages, to `give` part by part until it
    /// returns false. Blocks on disk I/O.
    ///
    /// # Errors
    /// As for [`Derived::page`].
    pub fn compute_image(
        &self,
        at: Lsn,
        control_file_only: bool,
        give: &mut dyn FnMut(ImagePart) -> bool,
    ) -> Result<(), DerivedError> {
        let scope = if control_file_only {
            ImageScope::ControlFile
        } else {
            ImageScope::Whole
        };
        self.scoped_image(at, scope, give).map(drop)
    }

    /// Like [`Derived::compute_image`], for any scope.
    ///
    /// # Errors
    /// As for [`Derived::compute_image`].
    pub fn scoped_image(
        &self,
        at: Lsn,
        scope: ImageScope,
        give: &mut dyn FnMut(ImagePart) -> bool,
    ) -> Result<OmittedFiles, DerivedError> {
        let read_point = ReadPoint::new(&self.engine()?, at)?;
        content::compute_image::stream(&read_point, scope, give)
    }

    /// Keeps everything readable at `at` until the result is dropped, or until too much would have to be kept; see
    /// [`ReadPoint::check`]. Blocks on disk I/O.
    ///
    /// # Errors
    /// `at` is below what is kept or above what is indexed.
    pub fn hold(&self, at: Lsn) -> Result<ReadPoint, DerivedError> {
        let read_point = ReadPoint::new(&self.engine()?, at)?;
        // Compute the mark now, because the log may later be trimmed up to the persisted state.
        content::compute_image::mark_at(&read_point)?;
        Ok(read_point)
    }

    /// Keeps everything readable at `at` and later positions for a replica, for ten seconds, unless memory runs short.
    /// Replaces its previous position.
    ///
    /// # Errors
    /// `at` is below what is kept.
    pub fn keep_readable(&self, by: ComputeId, at: Lsn) -> Result<(), DerivedError> {
        self.keep(by, at, Reads::Everything)
    }

    /// Like [`Derived::keep_readable`] for pages alone. They stay readable regardless of memory, up to
    /// [`DerivedSettings::max_replica_lag_bytes`].
    ///
    /// # Errors
    /// `at` is below what is kept.
    pub fn keep_pages_readable(&self, by: ComputeId, at: Lsn) -> Result<(), DerivedError> {
        self.keep(by, at, Reads::Pages)
    }

    fn keep(&self, by: ComputeId, at: Lsn, reads: Reads) -> Result<(), DerivedError> {
        let engine = self.engine()?;
        // A round determines its target under the same lock.
        let mut state = engine.state.write();
        let floor = match reads {
            Reads::Everything => state.floor(),
            Reads::Pages => state.oldest_pages(),
        };
        if at < floor {
            return Err(DerivedError::TooOld { asked: at, floor });
        }
        state.replicas.keep(by, at, reads, Instant::now());
        Ok(())
    }

    /// Passes the WAL bytes `[start, end)` to `give` piece by piece until it returns false. Blocks on disk I/O.
    ///
    /// # Errors
    /// `start` is not kept, `end` is not indexed, or the disk fails.
    pub fn read_wal(
        &self,
        start: Lsn,
        end: Lsn,
        give: &mut dyn FnMut(Lsn, Vec<u8>) -> bool,
    ) -> Result<(), DerivedError> {
        let engine = self.engine()?;
        let mut reader = content::wal_bytes::WalBytesReader::new(&engine, start, end)?;
        while let Some((lsn, wal)) = reader.next_piece()? {
            if !give(lsn, wal) {
                break;
            }
        }
        Ok(())
    }

    /// Returns statistics for people and for the `Status` request.
    pub fn stats(&self) -> DerivedStats {
        let without_engine = DerivedStats {
            copy: *self.copy.lock(),
            scrub: self.scrub.lock().clone(),
            ..Default::default()
        };
        let engine = match self.engine() {
            Ok(engine) => engine,
            Err(error) => {
                return DerivedStats {
                    stalled: matches!(error, DerivedError::NoPages(_)).then(|| error.to_string()),
                    ..without_engine
                };
            }
        };
        let counters = &engine.counters;
        let mut stats = DerivedStats {
            store_bytes: engine.store.disk_bytes(),
            pages_served: counters.pages_served.load(Ordering::Relaxed),
            pages_failed: counters.pages_failed.load(Ordering::Relaxed),
            pages_mended: counters.pages_mended.load(Ordering::Relaxed),
            records_indexed: counters.records_indexed.load(Ordering::Relaxed),
            wal_bytes_indexed: counters.wal_bytes_indexed.load(Ordering::Relaxed),
            images_written: counters.images_written.load(Ordering::Relaxed),
            rounds: counters.rounds.load(Ordering::Relaxed),
            round_rests: counters.round_rests.load(Ordering::Relaxed),
            index_full_waits: counters.index_full_waits.load(Ordering::Relaxed),
            stalled: engine.stalled(),
            ..without_engine
        };
        let (first, count) = engine.unbuildable.first(1);
        stats.pages_unbuildable = count as u64;
        stats.unbuildable_because = first.into_iter().next().map(|page| page.why);
        let state = engine.state.read();
        stats.indexed = state.indexed;
        stats.applied = state.applied;
        stats.floor = state.applied;
        stats.memory_bytes = state.bytes() as u64;
        stats.indexed_pages = state.index.len() as u64;
        stats
    }

    /// Requests that the log be turned into pages soon, as far as state may be persisted. Returns immediately.
    pub fn request_coalescing(&self) {
        if let Ok(engine) = self.engine() {
            let through = engine.persistable();
            engine.want_applied(through);
        }
    }

    /// Leaves processors and disk to a server that is about to attach: coalescing pauses for [`DerivedSettings::attach_pause`],
    /// unless something waits for it. Returns immediately.
    pub fn expect_attach(&self) {
        if let Ok(engine) = self.engine() {
            *engine.attach_expected_at.lock() = Some(Instant::now());
        }
    }

    /// Opens the store again after a failure, such as a full disk, if this is possible now. Called periodically.
    pub fn try_store_again(&self) {
        // Lock this first: while it is held, nothing else opens the store.
        let import = self.import.lock();
        let is_due = match &*self.running.read() {
            Some(running) => {
                if running.since.elapsed() > FAILS_NO_MORE {
                    self.reopened.store(0, Ordering::Release);
                }
                running.engine.has_failed.load(Ordering::Acquire)
            }
            None => {
                let unusable = self.unusable.lock();
                let is_damaged = unusable.as_ref().is_some_and(|unusable| unusable.is_damaged);
                self.is_waiting_for_store.load(Ordering::Acquire) && !is_damaged
            }
        };
        if !is_due || import.is_some() {
            return;
        }
        self.reopened.fetch_add(1, Ordering::AcqRel);
        match self.open_current() {
            Ok(()) => tracing::info!("the page store was opened again"),
            Err(error) => tracing::warn!(%error, "the page store cannot be opened again yet"),
        }
    }

    /// Waits until [`Derived::shut_down`] is called.
    pub async fn wait_shut_down(&self) {
        drop(self.is_shut_down.subscribe().wait_for(|is_so| *is_so).await);
    }

    /// Ends the background work and closes the store. Reads fail from then on.
    pub fn shut_down(&self) {
        self.is_shut_down.send_replace(true);
        self.lent.remove_all();
        *self.import.lock() = None;
        let running = self.running.write().take();
        drop(running);
    }
}

fn not_begun() -> DerivedError {
    DerivedError::Import("no import was begun, or it failed".to_owned())
}
