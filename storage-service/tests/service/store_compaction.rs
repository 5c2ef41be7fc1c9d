//! Compaction of a page store whose keys fill many files, in several levels.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use lsm_tree::{AbstractTree, Config};
use storage_service::derived::store::{FjallSettings, FjallStore, PageStore, Space, StoreBatch, VersionKey};
use types::Lsn;

use crate::derived_support::wait_until;

const BATCH_PAGES: u32 = 500;

/// A store, and the only version that it must have of each page.
struct Model {
    store: FjallStore,
    versions: BTreeMap<u32, Lsn>,
    lsn: Lsn,
}

fn open(directory: &Path) -> FjallStore {
    open_with(directory, 8 << 10)
}

fn open_with(directory: &Path, key_file_bytes: u64) -> FjallStore {
    let settings = FjallSettings {
        pages_memtable_bytes: 1,
        key_file_bytes,
        value_file_bytes: 64 << 10,
        ..FjallSettings::default()
    };
    FjallStore::open(directory, &settings).unwrap()
}

fn image(page: u32, lsn: Lsn) -> Vec<u8> {
    format!("{page:40} {:40}", lsn.0).into_bytes()
}

impl Model {
    fn new(directory: &Path) -> Model {
        Model {
            store: open(directory),
            versions: BTreeMap::new(),
            lsn: Lsn(1),
        }
    }

    /// Replaces the images of distinct pages.
    fn write(&mut self, pages: impl Iterator<Item = u32>) {
        self.lsn = self.lsn + 1;
        let mut batch = StoreBatch::default();
        for page in pages {
            let key = page.to_be_bytes().to_vec();
            batch.put(Space::Pages, &key, self.lsn, image(page, self.lsn));
            if let Some(lsn) = self.versions.insert(page, self.lsn) {
                batch.delete(Space::Pages, &VersionKey { key, lsn });
            }
        }
        self.store.commit_with_pauses(batch, &|| false).unwrap();
    }

    /// Appends pages. As in a bulk load, each batch completes the last page of the one before.
    fn load(&mut self, batches: u32) {
        for _ in 0..batches {
            let last = self.versions.keys().next_back().copied().unwrap_or(0);
            self.write(last..=last + BATCH_PAGES);
        }
    }

    fn check(&self, store: &FjallStore) {
        let view = store.view();
        assert_eq!(
            view.versions(Space::Pages, &[0], &[255]).count(),
            self.versions.len()
        );
        for (&page, &lsn) in &self.versions {
            let found = view.newest(Space::Pages, &page.to_be_bytes(), Lsn::MAX).unwrap();
            assert_eq!(found, Some((lsn, image(page, lsn).into())), "page {page}");
        }
    }

    /// Checks the store and a snapshot of it. Returns the numbers of the key files, and how many levels after level 0 have any.
    fn inspect(&self) -> (BTreeSet<u64>, usize) {
        self.check(&self.store);
        let directory = tempfile::tempdir().unwrap();
        let snapshot = directory.path().join("snapshot");
        self.store.snapshot(&snapshot).unwrap();
        self.check(&open(&snapshot));
        let pages = Config::new(snapshot.join("pages"), Default::default(), Default::default());
        let manifest = pages.open().unwrap().current_version();
        let mut files = BTreeSet::new();
        for table in manifest.iter_tables() {
            files.insert(table.id());
        }
        let levels = manifest.iter_levels().skip(1).filter(|level| !level.is_empty());
        (files, levels.count())
    }
}

#[test]
fn a_load_does_not_rewrite_the_keys_of_earlier_pages() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::new(directory.path());
    model.load(100);
    let (before, _) = model.inspect();
    model.load(40);
    let (after, _) = model.inspect();
    assert!(
        before.intersection(&after).count() > before.len() / 3,
        "{before:?}, then {after:?}"
    );
}

#[test]
fn a_trickle_rewrites_only_its_own_keys() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::new(directory.path());
    drop(model.store);
    // All keys then fit in one level.
    model.store = open_with(directory.path(), 1 << 20);
    model.load(100);
    let oldest_files = BTreeSet::from_iter((0..5).map(|_| {
        for round in 0..30 {
            model.write([round % 7, 25_000 + round % 5, 49_000 + round % 3].into_iter());
            let (view, page) = (model.store.view(), (round % 7).to_be_bytes());
            let newest = view.newest(Space::Pages, &page, Lsn::MAX).unwrap();
            assert_eq!(newest.unwrap().0, model.lsn);
        }
        model.inspect().0.pop_first()
    }));
    // What the load has left in level 0 may still be merged.
    assert!(oldest_files.len() <= 2, "{oldest_files:?}");
}

#[test]
fn commits_go_on_and_pages_survive_while_several_levels_are_compacted() {
    const BATCHES: u32 = 60;
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::new(directory.path());
    model.load(BATCHES);
    let (mut most_levels, mut reclaims) = (0, 0);
    for round in 1..=3 * BATCHES {
        // From adjacent pages to ones that are spread over all files.
        let (first, stride) = (round * 7919, 1 + round * 7 % BATCHES);
        model.write((0..BATCH_PAGES).map(|index| (first + index * stride) % (BATCHES * BATCH_PAGES)));
        if round % BATCHES == 0 {
            most_levels = most_levels.max(model.inspect().1);
            while model.store.reclaim_space().unwrap() {
                reclaims += 1;
            }
        }
    }
    model.check(&model.store);
    assert!(
        most_levels >= 2 && reclaims > 0,
        "{most_levels} levels, {reclaims} reclaims"
    );
}

#[test]
fn the_keys_of_dropped_pages_go_without_further_commits() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::new(directory.path());
    model.load(200);
    let before = model.store.disk_bytes();
    for pages in Vec::from_iter(model.versions.split_off(&100)).chunks(2000) {
        let mut batch = StoreBatch::default();
        for &(page, lsn) in pages {
            let key = page.to_be_bytes().to_vec();
            batch.delete(Space::Pages, &VersionKey { key, lsn });
        }
        model.store.commit(batch).unwrap();
    }
    wait_until("the store is small", || {
        model.store.reclaim_space().unwrap();
        model.store.disk_bytes() < before / 100 && model.store.estimated_versions(Space::Pages) < 1000
    });
    model.check(&model.store);
}
