//! Merges the files of the trees, on a thread that exists only while there is work.

use std::sync::Arc;
use std::thread::JoinHandle;

use lsm_tree::compaction::{Leveled, PullDown};
use lsm_tree::{AbstractTree, AnyTree};
use parking_lot::{Condvar, Mutex};

use super::tree_error;
use super::trees::Trees;
use crate::derived::background;
use crate::derived::store::{Space, StoreError};

const SPACES: [Space; 2] = [Space::Pages, Space::Meta];
/// The number of files in level 0 from which on the strategy merges.
const MERGED_FILES: usize = 4;
/// Commits wait while a tree has this many runs in level 0, because a read looks into each.
const MOST_RUNS: usize = 12;
/// A tree of up to this many files of the usual size may be merged as a whole.
const SMALL_TREE_FILES: u64 = 64;
/// Files grow with the tree, up to this factor, because each merge takes time with the square of their number (lsm-tree 3.1.10,
/// `optimize_runs`).
const LARGEST_FILE_FACTOR: u64 = 8;
const WANTED_FILES: u64 = 256;
/// Level 0 is merged into itself while a merge into the next level would rewrite this many times its size.
const SMALL_LEVEL_FACTOR: u64 = 16;
const META_FILE_BYTES: u64 = 64 << 20;
/// The approximate size of a deletion and its version.
const DELETED_BYTES: u64 = 32;

pub struct Merger(Arc<Shared>);

struct Shared {
    trees: Arc<Trees>,
    state: Mutex<State>,
    /// Notified after each merge, and when the thread ends.
    progress: Condvar,
}

#[derive(Default)]
struct State {
    thread: Option<JoinHandle<()>>,
    is_running: bool,
    /// Whether a tree has changed since the thread last looked.
    is_requested: bool,
    is_stopping: bool,
}

impl Merger {
    pub fn new(trees: Arc<Trees>) -> Merger {
        Merger(Arc::new(Shared {
            trees,
            state: Mutex::default(),
            progress: Condvar::new(),
        }))
    }

    pub fn request_if_due(&self) {
        let trees = &self.0.trees;
        let is_due = |space| trees.tree(space).level_table_count(0) >= Some(MERGED_FILES);
        if SPACES.into_iter().any(is_due) || are_deletions_due(trees) {
            self.request(&mut self.0.state.lock());
        }
    }

    fn request(&self, state: &mut State) {
        state.is_requested = true;
        if !state.is_running {
            let shared = Arc::clone(&self.0);
            // The last thread has nothing left to do, but may still hold the store's lock.
            state.thread.take().map(JoinHandle::join);
            let spawn = || background::spawn("merging".to_owned(), move || shared.run());
            let failed = |error| StoreError::Failed(format!("starting a thread: {error}"));
            state.thread = self.0.trees.write(|| spawn().map_err(failed)).ok();
            state.is_running = state.thread.is_some();
        }
    }

    pub fn wait_until_below_limit(&self) -> Result<(), StoreError> {
        let trees = &self.0.trees;
        let is_behind = || {
            SPACES
                .iter()
                .any(|space| trees.tree(*space).l0_run_count() >= MOST_RUNS)
        };
        if is_behind() {
            let mut state = self.0.state.lock();
            while is_behind() {
                self.request(&mut state);
                trees.check()?;
                self.0.progress.wait(&mut state);
            }
        }
        Ok(())
    }
}

impl Drop for Merger {
    fn drop(&mut self) {
        let thread = {
            let mut state = self.0.state.lock();
            state.is_stopping = true;
            state.thread.take()
        };
        thread.map(JoinHandle::join);
    }
}

impl Shared {
    fn run(&self) {
        let mut state = self.state.lock();
        while std::mem::take(&mut state.is_requested) && !state.is_stopping {
            drop(state);
            let trees = &self.trees;
            let merged = trees.write(|| Ok(merge(trees, Space::Pages)? | merge(trees, Space::Meta)?));
            state = self.state.lock();
            match merged {
                Ok(has_merged) => state.is_requested |= has_merged,
                Err(error) => {
                    tracing::error!(%error, "could not merge the files in {}", trees.directory.display());
                    break;
                }
            }
            self.progress.notify_all();
        }
        state.is_running = false;
        self.progress.notify_all();
    }
}

fn file_bytes(trees: &Trees, space: Space) -> u64 {
    let usual = trees.settings.key_file_bytes;
    match space {
        Space::Pages => {
            (trees.tree(space).disk_space() / WANTED_FILES).clamp(usual, LARGEST_FILE_FACTOR * usual)
        }
        Space::Meta => META_FILE_BYTES,
    }
}

/// Whether most keys of pages are deletions and what they hide, as after a drop, and no view needs these. Without further commits,
/// ordinary merges would leave them.
fn are_deletions_due(trees: &Trees) -> bool {
    let pages = trees.tree(Space::Pages);
    let deletions = pages.tombstone_count();
    deletions * DELETED_BYTES >= trees.settings.key_file_bytes
        && 3 * deletions > pages.approximate_len() as u64
        && pages.get_highest_persisted_seqno() < Some(trees.oldest_view())
}

/// Whether level 0 is due, but has only a trickle of changes. These span all keys, and so all files of the next level.
fn is_level_0_small(tree: &AnyTree, file_bytes: u64) -> bool {
    let manifest = tree.current_version();
    let (level, rewritten_bytes) = (manifest.l0(), MERGED_FILES as u64 * file_bytes);
    level.table_count() >= MERGED_FILES
        && SMALL_LEVEL_FACTOR * level.size() < tree.disk_space().min(rewritten_bytes)
}

/// Makes one merge, if one is due. Returns whether the tree has changed.
fn merge(trees: &Trees, space: Space) -> Result<bool, StoreError> {
    let (tree, file_bytes) = (trees.tree(space), file_bytes(trees, space));
    let changes = |merge: &dyn Fn(&AnyTree, u64) -> lsm_tree::Result<()>| {
        let manifest = tree.current_version().id();
        merge(tree, trees.oldest_view()).map_err(tree_error)?;
        trees.forget_manifests(space)?;
        Ok::<_, StoreError>(tree.current_version().id() != manifest)
    };
    let leveled = |ratio: f32| {
        let strategy = Leveled::default().with_table_target_size(file_bytes);
        let strategy = Arc::new(strategy.with_level_ratio_policy(vec![ratio]));
        changes(&|tree, oldest_view| tree.compact(Arc::clone(&strategy) as _, oldest_view))
    };
    let whole = || changes(&|tree, oldest_view| tree.major_compact(file_bytes, oldest_view));
    if is_level_0_small(tree, file_bytes) {
        // The result counts as the newest run, so no flush may come in between.
        let _no_flush = tree.get_flush_lock();
        changes(&|tree, oldest_view| tree.compact(Arc::new(PullDown(0, 0)), oldest_view))
    } else if leveled(10.0)? {
        Ok(true)
    } else if tree.l0_run_count() >= MOST_RUNS {
        // The strategy merges nothing into files of over 50 times its own size (lsm-tree 3.1.10, `pick_minimal_compaction`).
        whole()
    } else if space == Space::Meta || !are_deletions_due(trees) {
        Ok(false)
    } else if tree.disk_space() <= SMALL_TREE_FILES * trees.settings.key_file_bytes {
        whole()
    } else {
        // With equal limits for all levels, everything sinks into the last one.
        leveled(1.0)
    }
}
