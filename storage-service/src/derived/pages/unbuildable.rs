//! Pages that cannot be built here, and copies of them from peers.
//!
//! If a record does not fit a page, or its stored image is damaged, the page is refused, never guessed. The node
//! reports the pages that are noted here, and requests them from its peers, whose disks hold other bytes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use types::{Lsn, PageKey};

use super::build_page::BuiltPage;
use super::stored_page::StoredPage;
use crate::clock::Clock;

/// Maximum number of pages to remember. If there are more, the disk is beyond this kind of repair. The others are still
/// refused, and noted when they are read again.
const LIMIT: usize = 10_000;

/// One page that cannot be built.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnbuildablePage {
    pub key: PageKey,
    /// The last change to the page that is known here. A copy must not be older.
    pub changed: Lsn,
    pub why: String,
}

/// The pages that currently cannot be built here.
pub struct UnbuildablePages {
    pages: Mutex<BTreeMap<PageKey, (Lsn, String)>>,
    /// Whether there are any pages, so that the many good pages do not need the lock.
    is_any: AtomicBool,
    /// Wakes the task that requests the copies.
    clock: Clock,
}

impl UnbuildablePages {
    pub fn new(clock: Clock) -> UnbuildablePages {
        UnbuildablePages {
            pages: Mutex::default(),
            is_any: AtomicBool::new(false),
            clock,
        }
    }

    /// Notes the result of building `key`: the page cannot be built, or it can be built again.
    pub fn note(&self, key: PageKey, built: &BuiltPage) {
        let StoredPage::Unbuildable(why) = &built.page else {
            if self.is_any.load(Ordering::Acquire) {
                let mut pages = self.pages.lock();
                pages.remove(&key);
                self.is_any.store(!pages.is_empty(), Ordering::Release);
            }
            return;
        };
        let mut pages = self.pages.lock();
        self.is_any.store(true, Ordering::Release);
        let changed = built.version.unwrap_or(Lsn::INVALID);
        let is_full = pages.len() >= LIMIT;
        match pages.entry(key) {
            Entry::Occupied(mut known) => known.get_mut().0 = known.get().0.max(changed),
            Entry::Vacant(_) if is_full => {}
            Entry::Vacant(free) => {
                tracing::error!(%key, why, "a page cannot be built here and is refused");
                free.insert((changed, why.clone()));
                self.clock.note_activity();
            }
        }
    }

    /// Forgets pages that have been dropped. `hidden_below` returns the LSN from which a page started from zeros again.
    pub fn forget_dropped(&self, hidden_below: impl Fn(&PageKey) -> Lsn) {
        if self.is_any.load(Ordering::Acquire) {
            let mut pages = self.pages.lock();
            pages.retain(|key, (changed, _)| *changed >= hidden_below(key));
            self.is_any.store(!pages.is_empty(), Ordering::Release);
        }
    }

    /// Returns the first `limit` pages, and the total number of pages.
    pub fn first(&self, limit: usize) -> (Vec<UnbuildablePage>, usize) {
        let pages = self.pages.lock();
        let page = |(key, (changed, why)): (&PageKey, &(Lsn, String))| UnbuildablePage {
            key: *key,
            changed: *changed,
            why: why.clone(),
        };
        (pages.iter().take(limit).map(page).collect(), pages.len())
    }
}
