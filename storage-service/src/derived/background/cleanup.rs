//! Deletes versions that can no longer be read. An interruption does no harm: what remains is found again through the
//! reset that hides it, or when its page changes next.

use std::collections::BTreeSet;

use types::{DatabaseKey, ForkNumber, Lsn, PAGE_KEY_BYTES, PageKey, RelFileNode, RelFork, SlruKind};
use wal::SlruTruncation;

use super::versions::Versions;
use crate::derived::engine::Engine;
use crate::derived::error::DerivedError;
use crate::derived::state::meta_key::{MetaKey, MetaRange, after_prefix};
use crate::derived::state::resets::{Dropped, ResetId};
use crate::derived::store::{Space, StoreBatch, StoreView, VersionKey};

/// Deletions in one commit.
pub const DELETIONS_PER_BATCH: usize = 1000;
/// Resets whose deletions are made durable together.
const RESETS_AT_ONCE: usize = 20_000;
/// Hidden versions to look at before other work gets its turn.
const HIDDEN_AT_ONCE: usize = 50_000;
/// A key above all stored keys.
pub const END_OF_KEYS: &[u8] = &[u8::MAX; 64];

/// Collects deletions and commits them in batches.
struct Deletions<'a> {
    engine: &'a Engine,
    batch: StoreBatch,
    number: usize,
}

impl<'a> Deletions<'a> {
    fn new(engine: &'a Engine) -> Deletions<'a> {
        Deletions {
            engine,
            batch: StoreBatch::default(),
            number: 0,
        }
    }

    fn delete(&mut self, space: Space, version: &VersionKey) -> Result<(), DerivedError> {
        self.batch.delete(space, version);
        self.number += 1;
        match self.number < DELETIONS_PER_BATCH {
            true => Ok(()),
            false => self.flush(),
        }
    }

    fn flush(&mut self) -> Result<(), DerivedError> {
        self.number = 0;
        self.engine.store.commit(std::mem::take(&mut self.batch))?;
        Ok(())
    }
}

/// Deletes page images that newer persisted ones replace.
///
/// # Errors
/// The store fails.
pub fn delete_superseded(engine: &Engine, superseded: Vec<VersionKey>) -> Result<(), DerivedError> {
    let mut deletions = Deletions::new(engine);
    for version in &superseded {
        deletions.delete(Space::Pages, version)?;
    }
    deletions.flush()
}

/// Deletes older versions of the metadata in `written`, and versions that mark something as nonexistent.
///
/// # Errors
/// The store fails.
pub fn delete_old_metadata(
    engine: &Engine,
    written: &[VersionKey],
    applied: Lsn,
) -> Result<(), DerivedError> {
    let held = engine.state.read().pins.positions();
    let view = engine.store.view();
    let mut deletions = Deletions::new(engine);
    for newest in written {
        let all = MetaRange::of_key(&newest.key);
        let versions: Result<Vec<_>, _> = view.scan(Space::Meta, &all.from, &all.to).collect();
        let versions = versions?;
        let mut keeps_older = false;
        for (at, (version, value)) in versions.iter().enumerate() {
            let is_superseded = match versions.get(at + 1) {
                Some((next, _)) => version.lsn < newest.lsn && !held.sees(version.lsn, next.lsn),
                // A version that marks something as nonexistent is useless without older versions.
                None => value[..] == [0] && version.lsn <= applied && !keeps_older,
            };
            if is_superseded {
                deletions.delete(Space::Meta, version)?;
            } else {
                keeps_older = true;
            }
        }
    }
    deletions.flush()
}

/// The pages of which versions are kept for readers at old positions. Each entry stands for [`HELD_GROUP`] adjacent ones.
#[derive(Default)]
pub struct HeldPages(BTreeSet<[u8; PAGE_KEY_BYTES]>);

const HELD_GROUP: u8 = 16;

impl HeldPages {
    pub fn insert(&mut self, page: PageKey) {
        // The key of a relation's page ends with its block, in big-endian order.
        let mut first = page.to_bytes();
        first[PAGE_KEY_BYTES - 1] &= !(HELD_GROUP - 1);
        self.0.insert(first);
    }
}

/// Deletes, a few at a time, versions that were kept for readers that have finished. Those that remain after a
/// restart are found when their page changes next.
#[derive(Default)]
pub struct Leftovers(HeldPages);

/// Groups of pages to look at before other work gets its turn.
const LEFTOVERS_AT_ONCE: usize = 200;

impl Leftovers {
    /// Deletes some of the versions. Returns whether there may be more.
    ///
    /// # Errors
    /// The store fails.
    pub fn delete_some(&mut self, engine: &Engine) -> Result<bool, DerivedError> {
        let groups = &mut self.0.0;
        let (held, applied, view) = {
            let mut state = engine.state.write();
            let applied = state.applied;
            if !state.past.is_empty() {
                return Ok(false); // replicas still read replaced images
            }
            if state.pins.take_leftovers(applied) {
                groups.append(&mut engine.held_pages.lock().0);
            }
            (state.pins.positions(), applied, engine.store.view())
        };
        if groups.is_empty() {
            return Ok(false);
        }
        let mut deletions = Deletions::new(engine);
        for first in std::iter::from_fn(|| groups.pop_first()).take(LEFTOVERS_AT_ONCE) {
            let mut last = first;
            last[PAGE_KEY_BYTES - 1] |= HELD_GROUP - 1;
            let stored: Result<Vec<_>, _> = view
                .versions(Space::Pages, &first, &after_prefix(&last))
                .collect();
            for of_page in stored?.chunk_by(|one, next| one.key == next.key) {
                let (key, lsns) = (&of_page[0].key, Vec::from_iter(of_page.iter().map(|it| it.lsn)));
                for (lsn, until) in Versions::read(view.as_ref(), key, &lsns)?.replaced_by(applied) {
                    match held.sees(lsn, until) {
                        true => drop(engine.held_pages.lock().0.insert(first)),
                        false => deletions.delete(
                            Space::Pages,
                            &VersionKey {
                                key: key.clone(),
                                lsn,
                            },
                        )?,
                    }
                }
            }
        }
        deletions.flush()?;
        if groups.is_empty() {
            engine.store.flush(Space::Pages)?;
        }
        Ok(!groups.is_empty())
    }
}

/// A reset, and the key of the first page that it may still hide.
pub type HiddenFrom = (ResetId, Vec<u8>);

/// Deletes what persisted resets hide, then the resets themselves. Leaves resets that a reader at an old position does
/// not see yet, and stops early if there is more urgent work. Returns whether there may be more.
///
/// # Errors
/// The store fails.
pub fn delete_hidden(engine: &Engine, applied: Lsn) -> Result<bool, DerivedError> {
    while delete_some_hidden(engine, applied)? {
        if has_to_leave_off(engine) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether to stop for more urgent work. If it is the resets themselves that fill the memory, nothing is more urgent
/// than deleting them.
fn has_to_leave_off(engine: &Engine) -> bool {
    let (state, settings) = (engine.state.read(), &engine.settings);
    let is_round_due = engine.charged_bytes(&state) - state.resets.bytes() > settings.round_index_bytes()
        || state.indexed.bytes_since(state.applied) >= settings.round_wal_bytes;
    let applied = state.applied;
    drop(state);
    engine.is_stopping() || is_round_due || super::coalesce::is_wanted(engine, applied)
}

/// Deletes some of what the oldest resets hide, then the resets that hide nothing more. Returns whether there may be more.
fn delete_some_hidden(engine: &Engine, applied: Lsn) -> Result<bool, DerivedError> {
    let resets = {
        let state = engine.state.read();
        let through = state.pins.lowest().map_or(applied, |lowest| lowest.min(applied));
        state
            .resets
            .oldest_through(through.min(state.oldest_pages()), RESETS_AT_ONCE)
    };
    if resets.is_empty() {
        return Ok(false);
    }
    let view = engine.store.view();
    let mut deletions = Deletions::new(engine);
    let resumed = engine.hidden_from.lock().take();
    let (mut done, mut pages_left, mut stopped) = (Vec::new(), HIDDEN_AT_ONCE, None);
    for (id, dropped) in &resets {
        let from = resumed
            .as_ref()
            .filter(|(reset, _)| reset == id)
            .map(|(_, key)| &key[..]);
        let next = delete_hidden_by(
            &mut deletions,
            view.as_ref(),
            (*id, dropped),
            from,
            &mut pages_left,
        )?;
        stopped = next.map(|key| (*id, key));
        if stopped.is_some() {
            break;
        }
        done.push(*id);
    }
    drop(view);
    deletions.flush()?;
    let is_any_left = stopped.is_some() || done.len() == RESETS_AT_ONCE;
    *engine.hidden_from.lock() = stopped;
    if done.is_empty() {
        return Ok(is_any_left);
    }
    // The deletions must be durable before the resets are deleted, which hide the deleted versions.
    engine.store.flush(Space::Pages)?;
    engine.store.flush(Space::Meta)?;
    {
        let mut state = engine.state.write();
        state.resets.forget(&done);
        engine.publish_indexed(&state);
    }
    engine.round_end.notify();
    for (lsn, number) in done {
        let key = MetaKey::Reset { lsn, number }.to_bytes();
        deletions.delete(Space::Meta, &VersionKey { key, lsn })?;
    }
    deletions.flush()?;
    Ok(is_any_left)
}

/// Deletes what one reset hides, apart from the pages before `from`. Returns the page at which to continue if it has looked at
/// `pages_left` before the end.
fn delete_hidden_by(
    deletions: &mut Deletions<'_>,
    view: &dyn StoreView,
    ((lsn, _), dropped): (ResetId, &Dropped),
    from: Option<&[u8]>,
    pages_left: &mut usize,
) -> Result<Option<Vec<u8>>, DerivedError> {
    for (space, range) in hidden_ranges(dropped) {
        let from = from.filter(|_| space == Space::Pages).unwrap_or(&range.from);
        for version in view.versions(space, from, &range.to) {
            let version = version?;
            if space == Space::Pages {
                if *pages_left == 0 && version.key != from {
                    return Ok(Some(version.key));
                }
                *pages_left = pages_left.saturating_sub(1);
            }
            if version.lsn < lsn {
                deletions.delete(space, &version)?;
            }
        }
    }
    if let Dropped::Slru(truncation) = dropped {
        delete_slru(deletions, view, truncation, lsn)?;
    }
    Ok(None)
}

/// Returns the ranges of stored keys in which a reset hides versions. At most one is of pages.
fn hidden_ranges(dropped: &Dropped) -> Vec<(Space, MetaRange)> {
    match dropped {
        Dropped::Tail { fork, from_block } => vec![(Space::Pages, fork_pages(*fork, *from_block))],
        Dropped::Fork(fork) => vec![
            (Space::Pages, fork_pages(*fork, 0)),
            (Space::Meta, MetaRange::of_key(&MetaKey::Size(*fork).to_bytes())),
        ],
        Dropped::Relation(rel) => vec![
            (Space::Pages, prefix(&first_page(*rel)[..13])),
            (Space::Meta, relation_sizes(*rel)),
        ],
        Dropped::Database(database) => vec![
            (Space::Pages, database_pages(*database)),
            (Space::Meta, MetaRange::sizes_of(*database)),
        ],
        Dropped::Slru(_) => Vec::new(),
    }
}

fn first_page(rel: RelFileNode) -> [u8; PAGE_KEY_BYTES] {
    PageKey::relation(rel, ForkNumber::Main, 0).to_bytes()
}

fn prefix(prefix: &[u8]) -> MetaRange {
    MetaRange {
        from: prefix.to_vec(),
        to: after_prefix(prefix),
    }
}

/// Returns the range of a fork's stored page keys from `from_block` on.
pub fn fork_pages(fork: RelFork, from_block: u32) -> MetaRange {
    let from = PageKey::Relation {
        rel: fork,
        block: from_block,
    };
    let from = from.to_bytes();
    MetaRange {
        to: after_prefix(&from[..14]),
        from: from.to_vec(),
    }
}

fn database_pages(database: DatabaseKey) -> MetaRange {
    let first = first_page(RelFileNode {
        spc: database.spc,
        db: database.db,
        rel: 0,
    });
    prefix(&first[..9])
}

fn relation_sizes(rel: RelFileNode) -> MetaRange {
    let key = MetaKey::Size(RelFork {
        rel,
        fork: ForkNumber::Main,
    });
    let key = key.to_bytes();
    prefix(&key[..key.len() - 1])
}

/// Deletes the pages of an SLRU that were truncated away at `lsn`.
fn delete_slru(
    deletions: &mut Deletions<'_>,
    view: &dyn StoreView,
    truncation: &SlruTruncation,
    lsn: Lsn,
) -> Result<(), DerivedError> {
    let range = slru_pages(truncation.kind);
    for version in view.versions(Space::Pages, &range.from, &range.to) {
        let version = version?;
        if let Some(PageKey::Slru { page, .. }) = parse_page_key(&version.key)
            && truncation.removes(page)
            && version.lsn < lsn
        {
            deletions.delete(Space::Pages, &version)?;
        }
    }
    Ok(())
}

/// Parses a stored page key, without its version.
pub fn parse_page_key(key: &[u8]) -> Option<PageKey> {
    PageKey::from_bytes(key.try_into().ok()?)
}

fn slru_pages(kind: SlruKind) -> MetaRange {
    let first = PageKey::Slru { kind, page: 0 }.to_bytes();
    prefix(&first[..2])
}
