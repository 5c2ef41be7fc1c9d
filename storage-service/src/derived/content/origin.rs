//! An import that begins with the files of another volume's store, its *origin*, and keeps the pages of some forks.
//!
//! The origin is persisted exactly at the end of its log, so all members find the same pages there. Its metadata is deleted, and
//! resets at the new base hide all pages that are not shared. Its own resets stay, because they may hide the tail of a shared fork.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use types::{Lsn, PageKey, RelFork, SlruKind};
use wal::{SlruRange, SlruTruncation};

use super::base::ImportedBase;
use crate::derived::background::cleanup::{DELETIONS_PER_BATCH, END_OF_KEYS, fork_pages, parse_page_key};
use crate::derived::background::coalesce::put_reset;
use crate::derived::engine::recover;
use crate::derived::snapshots::delete_above;
use crate::derived::state::meta_key::{MetaKey, MetaRange, after_prefix};
use crate::derived::state::resets::Dropped;
use crate::derived::state::{decode, decode_size};
use crate::derived::store::{PageStore, Space, StoreBatch, StoreView};
use crate::derived::{Derived, DerivedError, DerivedSettings};

/// What an import knows of its origin.
pub struct Origin {
    sizes: BTreeMap<RelFork, u32>,
    /// The forks with stored pages that are not shared so far.
    unshared: BTreeSet<RelFork>,
}

impl Origin {
    /// Makes `directory` a store with the pages that `derived` has persisted at `lsn`.
    pub fn link(
        (derived, lsn): (&Derived, Lsn),
        directory: &Path,
        base: &mut ImportedBase,
        settings: &DerivedSettings,
    ) -> Result<(Origin, Box<dyn PageStore>), DerivedError> {
        let snapshot = derived.snapshot_store(directory)?;
        let problem = if snapshot.applied != lsn {
            Some(format!("is persisted at {}, not at {lsn}", snapshot.applied))
        } else if base.base.lsn <= lsn {
            Some(format!("ends at {lsn}, which is not below the base"))
        } else if !snapshot.base.share.covers(base.share) {
            Some(format!("lacks pages of share {}", base.share))
        } else if snapshot.base.facts.data_checksums != base.facts.data_checksums {
            Some("differs in the use of data checksums".to_owned())
        } else {
            None
        };
        if let Some(problem) = problem {
            return Err(DerivedError::Import(format!("the origin {problem}")));
        }
        base.is_narrowing = snapshot.base.is_narrowing || snapshot.base.share != base.share;
        let store = settings.limited_store().open(directory)?;
        delete_above(store.as_ref(), lsn)?;
        let view = store.view();
        let origin = Origin {
            sizes: sizes(view.as_ref(), lsn)?,
            unshared: stored_forks(view.as_ref())?,
        };
        delete_metadata(store.as_ref(), view.as_ref())?;
        Ok((origin, store))
    }

    pub fn share(&mut self, fork: RelFork, blocks: u32) -> Result<(), DerivedError> {
        if self.sizes.get(&fork) != Some(&blocks) {
            return Err(DerivedError::Import(format!(
                "the origin has no {fork} of {blocks} blocks"
            )));
        }
        self.unshared.remove(&fork);
        Ok(())
    }

    /// Hides what is not shared from `base` on. The imported pages have that LSN, and so come after these resets.
    pub fn hide_the_rest(self, base: Lsn, batch: &mut StoreBatch) {
        let range = SlruRange::All;
        let slrus = SlruKind::ALL.map(|kind| Dropped::Slru(SlruTruncation { kind, range }));
        let forks = self.unshared.into_iter().map(Dropped::Fork);
        for (number, dropped) in (0..).zip(slrus.into_iter().chain(forks)) {
            put_reset(batch, (base, number), dropped);
        }
    }
}

fn sizes(view: &dyn StoreView, at: Lsn) -> Result<BTreeMap<RelFork, u32>, DerivedError> {
    let (resets, range, mut sizes) = (recover(view)?.1.resets, MetaRange::sizes(), BTreeMap::new());
    // Versions of one key follow each other, oldest first.
    for version in view.scan(Space::Meta, &range.from, &range.to) {
        let (version, value) = version?;
        let Some(MetaKey::Size(fork)) = MetaKey::from_bytes(&version.key) else {
            return Err(DerivedError::Damaged("the key of a fork size".to_owned()));
        };
        match decode(&value)?.filter(|_| version.lsn >= resets.hidden_size(fork, at)) {
            Some(size) => sizes.insert(fork, decode_size(&size)?),
            None => sizes.remove(&fork),
        };
    }
    Ok(sizes)
}

/// Takes one lookup for each fork and each SLRU.
fn stored_forks(view: &dyn StoreView) -> Result<BTreeSet<RelFork>, DerivedError> {
    let (mut forks, mut from) = (BTreeSet::new(), Vec::new());
    loop {
        let Some(first) = view.versions(Space::Pages, &from, END_OF_KEYS).next() else {
            return Ok(forks);
        };
        from = match parse_page_key(&first?.key) {
            Some(PageKey::Relation { rel, .. }) => {
                forks.insert(rel);
                fork_pages(rel, 0).to
            }
            Some(PageKey::Slru { kind, .. }) => {
                after_prefix(&PageKey::Slru { kind, page: u32::MAX }.to_bytes())
            }
            None => return Err(DerivedError::Damaged("the key of a page".to_owned())),
        };
    }
}

fn delete_metadata(store: &dyn PageStore, view: &dyn StoreView) -> Result<(), DerivedError> {
    let (resets, mut batch) = (MetaRange::resets(), StoreBatch::default());
    for (number, version) in (1_usize..).zip(view.versions(Space::Meta, &[], END_OF_KEYS)) {
        let version = version?;
        if !resets.contains(&version.key) {
            batch.delete(Space::Meta, &version);
        }
        if number.is_multiple_of(DELETIONS_PER_BATCH) {
            store.commit_to_import(std::mem::take(&mut batch))?;
        }
    }
    Ok(store.commit_to_import(batch)?)
}
