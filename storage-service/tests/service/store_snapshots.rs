//! Conformance tests for the snapshots of page stores, and the space that deleted images take.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use storage_service::derived::store::{
    FjallSettings, MemoryStores, PageStore, Space, StoreBatch, StoreSettings, StoreView, VersionKey,
};
use types::Lsn;

use crate::derived_damage::{files_below, noise, open};
use crate::derived_support::{BASE, FACTS, Node, main_fork};

const PAGES: u32 = 400;

fn small_files() -> StoreSettings {
    StoreSettings::Fjall(FjallSettings {
        value_file_bytes: 128 << 10,
        ..FjallSettings::default()
    })
}

fn engines() -> [StoreSettings; 2] {
    [small_files(), StoreSettings::Memory(MemoryStores::default())]
}

/// Round 0 writes all pages, and each later one a scattered half of them.
fn is_written(page: u32, round: u64) -> bool {
    round == 0
        || (u64::from(page + 1) * (round + 77))
            .pow(2)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            >> 63
            == 0
}

fn last_write(page: u32, round: u64) -> u64 {
    (0..=round).rfind(|round| is_written(page, *round)).unwrap()
}

fn image(page: u32, round: u64) -> Vec<u8> {
    noise(page + PAGES * round as u32)
}

/// Commits in the order of coalescing: images, then the position, then the deletions. Only the images are flushed.
fn write_round(store: &dyn PageStore, round: u64) {
    let [mut images, mut position, mut deletions] = std::array::from_fn(|_| StoreBatch::default());
    for page in (0..PAGES).filter(|page| is_written(*page, round)) {
        let key = page.to_be_bytes().to_vec();
        images.put(Space::Pages, &key, Lsn(round), image(page, round));
        if round > 0 {
            let lsn = Lsn(last_write(page, round - 1));
            deletions.delete(Space::Pages, &VersionKey { key, lsn });
        }
    }
    position.put(Space::Meta, b"round", Lsn(round), Vec::new());
    store.commit(images).unwrap();
    store.flush(Space::Pages).unwrap();
    store.commit(position).unwrap();
    store.commit(deletions).unwrap();
}

/// Returns the view's round, after checking that all pages are as of that round.
fn checked_round(view: &dyn StoreView) -> u64 {
    let (round, _) = view.newest(Space::Meta, b"round", Lsn::MAX).unwrap().unwrap();
    for page in 0..PAGES {
        let (_, found) = view
            .newest(Space::Pages, &page.to_be_bytes(), round)
            .unwrap()
            .unwrap();
        assert!(found == image(page, last_write(page, round.0)), "page {page}");
    }
    round.0
}

fn versions(view: &dyn StoreView) -> Vec<VersionKey> {
    let of = |space| view.versions(space, &[], &[0xFF]).map(Result::unwrap);
    of(Space::Pages).chain(of(Space::Meta)).collect()
}

fn reclaim(store: &dyn PageStore) {
    while store.reclaim_space().unwrap() {}
}

/// Returns the bytes of all files with images. A file with several links counts once.
fn image_bytes(directory: &Path) -> u64 {
    let files = files_below(directory)
        .into_iter()
        .filter(|path| path.parent().unwrap().ends_with("blobs"));
    let files = files.filter_map(|path| path.metadata().ok());
    let sizes: BTreeMap<u64, u64> = files.map(|file| (file.ino(), file.len())).collect();
    sizes.values().sum()
}

#[test]
fn a_snapshot_is_all_that_was_committed() {
    for engine in engines() {
        let scratch = tempfile::tempdir().unwrap();
        let [first, second, third] = ["1", "2", "3"].map(|name| scratch.path().join(name));
        let original = engine.open(&first).unwrap();
        (0..2).for_each(|round| write_round(&*original, round));
        let committed = versions(&*original.view());
        original.snapshot(&second).unwrap();
        assert!(original.snapshot(&second).is_err(), "nothing is overwritten");
        write_round(&*original, 2);

        let copy = engine.open(&second).unwrap();
        assert_eq!(versions(&*copy.view()), committed);
        copy.snapshot(&third).unwrap();
        (2..5).for_each(|round| write_round(&*copy, round));
        reclaim(&*copy);
        assert_eq!(checked_round(&*original.view()), 2);
        copy.flush(Space::Meta).unwrap();
        drop((original, copy));
        std::fs::remove_dir_all(&first).unwrap();
        assert_eq!(checked_round(&*engine.open(&second).unwrap().view()), 4);
        assert_eq!(checked_round(&*engine.open(&third).unwrap().view()), 1);
    }
}

#[test]
fn a_snapshot_is_one_moment_while_commits_and_compactions_go_on() {
    for engine in engines() {
        let scratch = tempfile::tempdir().unwrap();
        let store = engine.open(&scratch.path().join("store")).unwrap();
        write_round(&*store, 0);
        let committed = AtomicU64::new(0);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for round in 1..20 {
                    write_round(&*store, round);
                    committed.store(round, Ordering::Release);
                    reclaim(&*store);
                }
            });
            let directory = scratch.path().join("snapshot");
            let mut is_last = false;
            while !is_last {
                is_last = writer.is_finished();
                let at_least = committed.load(Ordering::Acquire);
                let announced = versions(&*store.snapshot(&directory).unwrap());
                let copy = engine.open(&directory).unwrap();
                assert_eq!(versions(&*copy.view()), announced);
                assert!(checked_round(&*copy.view()) >= at_least);
                drop(copy);
                std::fs::remove_dir_all(&directory).unwrap();
            }
        });
    }
}

#[test]
fn a_store_that_is_rewritten_five_times_stays_small() {
    let scratch = tempfile::tempdir().unwrap();
    let store = small_files().open(scratch.path()).unwrap();
    write_round(&*store, 0);
    let live = image_bytes(scratch.path());
    for round in 1..=10 {
        write_round(&*store, round);
        // A compaction of the engine's own may be under way.
        crate::derived_support::wait_until("the store is small", || {
            reclaim(&*store);
            image_bytes(scratch.path()) <= live * 18 / 10
        });
    }
    assert_eq!(checked_round(&*store.view()), 10);
}

#[test]
fn a_store_is_not_compacted_out_of_the_files_that_it_shares() {
    let scratch = tempfile::tempdir().unwrap();
    let [first, second] = ["1", "2"].map(|name| scratch.path().join(name));
    let original = small_files().open(&first).unwrap();
    (0..3).for_each(|round| write_round(&*original, round));
    original.snapshot(&second).unwrap();
    let clone = small_files().open(&second).unwrap();
    let shared = image_bytes(scratch.path());
    reclaim(&*clone);
    assert_eq!(image_bytes(scratch.path()), shared);
    drop(original);
    std::fs::remove_dir_all(&first).unwrap();
    reclaim(&*clone);
    assert!(
        image_bytes(scratch.path()) < shared,
        "there was garbage to collect"
    );
}

#[test]
fn a_snapshot_opens_as_derived_state_and_goes_on_from_the_log() {
    let (mut node, table) = (Node::new(), main_fork(16384));
    let scratch = tempfile::tempdir().unwrap();
    let of_base = node.derived.snapshot(&scratch.path().join("base")).unwrap();
    assert_eq!((of_base.applied, of_base.log_from), (BASE, BASE));
    let record = node.writer.full_page(table, 0, 1);
    let before_segment = node.append(record);
    let record = node.writer.logical_message(FACTS.wal_segment_bytes as usize);
    let applied = node.append(record);
    node.coalesce();
    let record = node.writer.full_page(table, 1, 2);
    let end = node.append(record);

    let root = scratch.path().join("later");
    let snapshot = node.derived.snapshot(&root).unwrap();
    assert_eq!((snapshot.applied, snapshot.log_from), (applied, before_segment));
    node.derived = open(&root, &node);
    node.wait_indexed();
    assert_eq!(
        [0, 1].map(|block| node.fill(table, block, end)),
        [Some(1), Some(2)]
    );
    node.derived.shut_down();
}
