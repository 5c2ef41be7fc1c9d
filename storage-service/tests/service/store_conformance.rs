//! Conformance tests for page stores. An engine's tests call [`check`] with a function that opens its store.

use bytes::Bytes;
use storage_service::derived::store::{
    FjallSettings, FjallStore, MemoryStores, PageStore, Space, StoreBatch, StoreError, VersionKey,
};
use types::Lsn;

/// Runs the whole suite. `open` must open the same store each time.
fn check<S: PageStore>(open: impl Fn() -> S) {
    newest_is_the_highest_version_at_or_below(&open());
    many_keys_are_found_as_each_by_itself(&open());
    a_view_does_not_see_later_commits(&open());
    deleted_versions_are_gone_and_others_stay(&open());
    scans_keep_key_and_version_order(&open());
    large_and_empty_values_come_back_unchanged(&open());
    flushed_commits_survive_reopening(&open);
}

fn put(store: &impl PageStore, space: Space, key: &[u8], lsn: u64, value: &'static [u8]) {
    let mut batch = StoreBatch::default();
    batch.put(space, key, Lsn(lsn), Bytes::from_static(value));
    store.commit(batch).unwrap();
}

fn newest(store: &impl PageStore, key: &[u8], at: u64) -> Option<(u64, Vec<u8>)> {
    let found = store.view().newest(Space::Meta, key, Lsn(at)).unwrap();
    found.map(|(lsn, value)| (lsn.0, value.to_vec()))
}

fn newest_is_the_highest_version_at_or_below(store: &impl PageStore) {
    put(store, Space::Meta, b"ab", 10, b"ten");
    put(store, Space::Meta, b"ab", 300, b"three hundred");
    put(store, Space::Meta, b"ac", 5, b"another key");
    assert_eq!(newest(store, b"ab", 9), None);
    assert_eq!(newest(store, b"ab", 10), Some((10, b"ten".to_vec())));
    assert_eq!(newest(store, b"ab", 299), Some((10, b"ten".to_vec())));
    assert_eq!(
        newest(store, b"ab", u64::MAX),
        Some((300, b"three hundred".to_vec()))
    );
    assert_eq!(newest(store, b"aa", u64::MAX), None);
    let pages = store.view().newest(Space::Pages, b"ab", Lsn::MAX).unwrap();
    assert_eq!(pages, None, "the spaces are separate");
}

/// Keys have from none to 40 versions, which is more than a search steps over. Half of them are in files.
fn many_keys_are_found_as_each_by_itself(store: &impl PageStore) {
    let keys: Vec<_> = (0..200_u8).map(|number| [b'm', number]).collect();
    for half in 0..2 {
        store.flush(Space::Pages).unwrap();
        let mut batch = StoreBatch::default();
        for key in &keys {
            for version in (half..[0, 1, 3, 0, 40, 1, 2][usize::from(key[1]) % 7]).step_by(2) {
                batch.put(
                    Space::Pages,
                    key,
                    Lsn(u64::from(1 + version + key[1] % 3)),
                    [key[1], version].repeat(50),
                );
            }
        }
        store.commit(batch).unwrap();
    }
    let view = store.view();
    for (first, step, at) in (0..7).flat_map(|first| {
        [1, 2, 5, 31, 500]
            .into_iter()
            .flat_map(move |step| [0, 2, 20, 99].map(|at| (first, step, Lsn(at))))
    }) {
        let ascending: Vec<&[u8]> = keys[first..].iter().step_by(step).map(|key| &key[..]).collect();
        for asked in [ascending.repeat(2), ascending] {
            let each: Vec<_> = asked
                .iter()
                .map(|key| view.newest(Space::Pages, key, at).unwrap())
                .collect();
            assert_eq!(view.newest_of_each(Space::Pages, &asked, at).unwrap(), each);
        }
    }
}

fn a_view_does_not_see_later_commits(store: &impl PageStore) {
    put(store, Space::Meta, b"va", 1, b"old");
    let view = store.view();
    put(store, Space::Meta, b"va", 2, b"new");
    let mut batch = StoreBatch::default();
    batch.delete(
        Space::Meta,
        &VersionKey {
            key: b"va".to_vec(),
            lsn: Lsn(1),
        },
    );
    store.commit(batch).unwrap();
    let seen = view.newest(Space::Meta, b"va", Lsn::MAX).unwrap();
    assert_eq!(seen, Some((Lsn(1), Bytes::from_static(b"old"))));
}

fn deleted_versions_are_gone_and_others_stay(store: &impl PageStore) {
    put(store, Space::Meta, b"da", 1, b"one");
    put(store, Space::Meta, b"da", 2, b"two");
    let mut batch = StoreBatch::default();
    let version = |lsn| VersionKey {
        key: b"da".to_vec(),
        lsn: Lsn(lsn),
    };
    batch.delete(Space::Meta, &version(2));
    batch.delete(Space::Meta, &version(7)); // was never there
    store.commit(batch).unwrap();
    assert_eq!(newest(store, b"da", 100), Some((1, b"one".to_vec())));
}

fn scans_keep_key_and_version_order(store: &impl PageStore) {
    for (key, lsn) in [(b"sb", 2), (b"sa", 9), (b"sb", 1), (b"sc", 1)] {
        put(store, Space::Pages, key, lsn, b"x");
    }
    let view = store.view();
    let names: Vec<_> = view
        .versions(Space::Pages, b"sa", b"sc")
        .map(|version| version.map(|version| (version.key, version.lsn.0)))
        .collect::<Result<_, _>>()
        .unwrap();
    let expected = [(b"sa", 9), (b"sb", 1), (b"sb", 2)].map(|(key, lsn)| (key.to_vec(), lsn));
    assert_eq!(names, expected);
    assert_eq!(view.scan(Space::Pages, b"sa", b"sc").count(), 3);
}

fn large_and_empty_values_come_back_unchanged(store: &impl PageStore) {
    let page: Vec<u8> = (0..8197_u32).map(|at| (at * 7 + at / 251) as u8).collect();
    let mut batch = StoreBatch::default();
    batch.put(Space::Pages, b"la", Lsn(1), page.clone());
    batch.put(Space::Pages, b"lb", Lsn(1), Bytes::new());
    store.commit(batch).unwrap();
    let view = store.view();
    let large = view.newest(Space::Pages, b"la", Lsn(1)).unwrap().unwrap();
    assert_eq!(&large.1[..], &page[..]);
    let empty = view.newest(Space::Pages, b"lb", Lsn(1)).unwrap().unwrap();
    assert!(empty.1.is_empty());
}

fn flushed_commits_survive_reopening<S: PageStore>(open: &impl Fn() -> S) {
    let store = open();
    for number in 0..1000_u32 {
        let mut batch = StoreBatch::default();
        batch.put(
            Space::Pages,
            &number.to_be_bytes(),
            Lsn(1),
            vec![number as u8; 8192],
        );
        store.commit(batch).unwrap();
    }
    put(&store, Space::Meta, b"ra", 1, b"last");
    store.flush(Space::Pages).unwrap();
    store.flush(Space::Meta).unwrap();
    drop(store);
    let view = open().view();
    for number in [0_u32, 1, 500, 999] {
        let found = view.newest(Space::Pages, &number.to_be_bytes(), Lsn(1)).unwrap();
        assert_eq!(&found.unwrap().1[..], &[number as u8; 8192][..]);
    }
    assert!(view.newest(Space::Meta, b"ra", Lsn(1)).unwrap().is_some());
}

#[test]
fn the_store_in_memory_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let stores = MemoryStores::default();
    check(|| stores.open(directory.path()).unwrap());
}

#[test]
fn the_fjall_store_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let settings = FjallSettings::default();
    check(|| FjallStore::open(directory.path(), &settings).unwrap());
}

#[test]
fn the_fjall_store_conforms_with_incremental_writeback() {
    let directory = tempfile::tempdir().unwrap();
    let settings = FjallSettings {
        pages_memtable_bytes: 1 << 20,
        ..FjallSettings::default()
    };
    check(|| {
        let store = FjallStore::open(directory.path(), &settings).unwrap();
        store.set_incremental_writeback(true);
        store
    });
}

/// Memtables are written out by the committing threads. If one overtook another, a compaction would drop a
/// deletion before it has met its version.
#[test]
fn deleted_versions_stay_gone_while_incremental_writeback_comes_and_goes() {
    const THREADS: u8 = 3;
    const VERSIONS: u64 = 300;
    let directory = tempfile::tempdir().unwrap();
    let settings = FjallSettings {
        pages_memtable_bytes: 1 << 10,
        value_file_bytes: 256 << 10,
        ..FjallSettings::default()
    };
    let store = FjallStore::open(directory.path(), &settings).unwrap();
    let rewrite = |thread: u8| {
        for lsn in 1..=VERSIONS {
            store.set_incremental_writeback(lsn % 7 != 0);
            let (key, mut batch) = (vec![thread], StoreBatch::default());
            batch.put(Space::Pages, &key, Lsn(lsn), vec![lsn as u8; 8192]);
            batch.delete(
                Space::Pages,
                &VersionKey {
                    key,
                    lsn: Lsn(lsn - 1),
                },
            );
            match thread {
                0 => store.commit(batch).unwrap(),
                _ => store.commit_with_pauses(batch, &|| false).unwrap(),
            }
            assert_eq!(
                store
                    .view()
                    .newest(Space::Pages, &[thread], Lsn(lsn - 1))
                    .unwrap(),
                None
            );
            if lsn % 100 == 0 {
                store.reclaim_space().unwrap();
            }
        }
    };
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || rewrite(thread));
        }
    });
    store.flush(Space::Pages).unwrap();
    drop(store);
    let view = FjallStore::open(directory.path(), &settings).unwrap().view();
    let kept: Vec<_> = view
        .scan(Space::Pages, &[0], &[THREADS])
        .map(Result::unwrap)
        .collect();
    assert_eq!(kept.len(), usize::from(THREADS));
    for (version, value) in kept {
        assert_eq!(
            (version.lsn, &value[..]),
            (Lsn(VERSIONS), &[VERSIONS as u8; 8192][..])
        );
    }
}

#[test]
fn the_fjall_store_writes_large_memtables_out_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let settings = FjallSettings {
        pages_memtable_bytes: 256,
        meta_memtable_bytes: 4096,
        ..FjallSettings::default()
    };
    for (space, key) in [(Space::Pages, b"ja"), (Space::Meta, b"jb")] {
        let store = FjallStore::open(directory.path(), &settings).unwrap();
        (1..=50).for_each(|lsn| put(&store, space, key, lsn, &[7; 4096]));
        drop(store);
        let view = FjallStore::open(directory.path(), &settings).unwrap().view();
        let kept: Vec<_> = view
            .versions(space, b"j", b"k")
            .map(|version| version.unwrap().lsn.0)
            .collect();
        assert!(kept.len() >= 50 - 4, "one memtable may be lost: {kept:?}");
        assert!(kept.iter().copied().eq(1..=kept.len() as u64), "{kept:?}");
    }
}

#[test]
fn a_view_has_all_of_a_commit_or_nothing_while_the_trees_are_flushed_and_merged() {
    const KEYS: u32 = 2000;
    let directory = tempfile::tempdir().unwrap();
    let store = FjallStore::open(directory.path(), &FjallSettings::default()).unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for lsn in 1..=30 {
                let mut batch = StoreBatch::default();
                for (key, space) in (0..KEYS).zip([Space::Pages, Space::Meta].into_iter().cycle()) {
                    batch.put(space, &key.to_be_bytes(), Lsn(lsn), vec![1; 40]);
                }
                store.commit(batch).unwrap();
                store.flush(Space::Pages).unwrap();
                store.flush(Space::Meta).unwrap();
            }
        });
        while !writer.is_finished() {
            let view = store.view();
            let newest = |space, key: u32| view.newest(space, &key.to_be_bytes(), Lsn::MAX).unwrap();
            assert_eq!(newest(Space::Pages, 0), newest(Space::Meta, KEYS - 1));
        }
    });
}

/// An empty store in its place would give zeros for pages.
#[test]
fn a_store_that_lacks_a_file_is_damaged() {
    for missing in ["version", "pages/current", "meta/current", "blobs/0"] {
        let directory = tempfile::tempdir().unwrap();
        let open = || FjallStore::open(directory.path(), &FjallSettings::default());
        let store = open().unwrap();
        put(&store, Space::Pages, b"a", 1, &[7; 4096]);
        store.flush(Space::Pages).unwrap();
        drop(store);
        std::fs::remove_file(directory.path().join(missing)).unwrap();
        assert!(matches!(open(), Err(StoreError::Damaged(_))), "{missing}");
    }
}
