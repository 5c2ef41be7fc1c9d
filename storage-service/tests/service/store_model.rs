//! The store on disk against a map, through overwrites, deletions, collection, snapshots and closes without a flush.

use std::collections::BTreeMap;
use std::path::Path;

use proptest::prelude::*;
use storage_service::derived::store::{
    FjallSettings, FjallStore, PageStore, Space, StoreBatch, StoreView, VersionKey,
};
use types::Lsn;

type Content = BTreeMap<VersionKey, Vec<u8>>;

#[derive(Clone, Debug)]
enum Step {
    /// Each change has a page, an LSN, and the length of a value unless it is a deletion.
    Commit(Vec<(u8, u64, Option<usize>)>),
    Flush,
    Reclaim,
    KeepView,
    DropView,
    /// Continues with the snapshot.
    Snapshot,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![0..64_usize, 64..3000_usize];
    let change = (0..12_u8, 1..3_u64, prop::option::weighted(0.6, length));
    prop_oneof![
        8 => prop::collection::vec(change, 1..12).prop_map(Step::Commit),
        2 => Just(Step::Flush),
        3 => Just(Step::Reclaim),
        1 => Just(Step::KeepView),
        1 => Just(Step::DropView),
        1 => Just(Step::Snapshot),
        1 => Just(Step::Reopen),
    ]
}

fn open(directory: &Path) -> FjallStore {
    let settings = FjallSettings {
        pages_memtable_bytes: 2 << 10,
        key_file_bytes: 256,
        value_file_bytes: 8 << 10,
        open_files: 4,
        ..FjallSettings::default()
    };
    FjallStore::open(directory, &settings).unwrap()
}

fn content(view: &dyn StoreView) -> Content {
    let versions = view.scan(Space::Pages, &[], &[255]).map(Result::unwrap);
    versions
        .map(|(version, value)| (version, value.to_vec()))
        .collect()
}

fn blob_bytes(directory: &Path) -> usize {
    let files = directory.join("blobs").read_dir().unwrap();
    files
        .map(|file| file.unwrap().metadata().unwrap().len() as usize)
        .sum()
}

fn check(steps: Vec<Step>) {
    let scratch = tempfile::tempdir().unwrap();
    let mut directory = scratch.path().join("first");
    let mut store = open(&directory);
    // The content as of the last flush, and after each later commit.
    let mut history = vec![Content::new()];
    let mut views = Vec::new();
    for (number, step) in steps.into_iter().enumerate() {
        let mut now = history.last().unwrap().clone();
        match step {
            Step::Commit(changes) => {
                let mut batch = StoreBatch::default();
                for (page, lsn, length) in changes {
                    let (key, lsn) = (vec![page], Lsn(lsn));
                    let version = VersionKey { key, lsn };
                    match length.map(|length| vec![number as u8; length]) {
                        Some(value) => {
                            batch.put(Space::Pages, &version.key, lsn, value.clone());
                            now.insert(version, value);
                        }
                        None => {
                            batch.delete(Space::Pages, &version);
                            now.remove(&version);
                        }
                    }
                }
                store.commit(batch).unwrap();
                history.push(now);
            }
            Step::Flush => {
                store.flush(Space::Pages).unwrap();
                history = vec![now];
            }
            Step::Reclaim => drop(store.reclaim_space().unwrap()),
            Step::KeepView => views.push((store.view(), now)),
            Step::DropView => drop(views.pop()),
            Step::Snapshot => {
                directory = scratch.path().join(number.to_string());
                store.snapshot(&directory).unwrap();
                (store, history) = (open(&directory), vec![now]);
            }
            Step::Reopen => {
                views.clear();
                drop(store);
                store = open(&directory);
                let found = content(&*store.view());
                assert!(history.contains(&found));
                history = vec![found];
            }
        }
        assert_eq!(Some(&content(&*store.view())), history.last());
        views
            .iter()
            .for_each(|(view, expected)| assert_eq!(content(&**view), *expected));
        let highest = history.last().unwrap().keys().map(|version| version.lsn).max();
        assert!(highest <= Some(store.highest_page_lsn()));
    }
    drop(views);
    let mut batch = StoreBatch::default();
    history
        .last()
        .unwrap()
        .keys()
        .for_each(|version| batch.delete(Space::Pages, version));
    store.commit(batch).unwrap();
    while store.reclaim_space().unwrap() {}
    assert!(
        blob_bytes(&directory) <= 1 << 10,
        "a file has not been counted as dead"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn the_store_has_what_was_committed_and_frees_the_rest(steps in prop::collection::vec(step(), 1..80)) {
        check(steps);
    }
}
