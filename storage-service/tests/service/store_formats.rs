//! The conversion of the stores of earlier releases.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use fjall::{AbstractTree, CompressionType, Database, KeyspaceCreateOptions, KvSeparationOptions};
use storage_service::derived::store::{FjallSettings, FjallStore, PageStore, Space, StoreBatch, VersionKey};
use types::Lsn;

use crate::derived_damage::{files_below, noise};

/// A marker, noise, and noise with a repeat. Some of these LZ4 blocks have the length of their value.
fn value(page: u32) -> Vec<u8> {
    let mut value = noise(page);
    value[..page as usize].fill(0);
    value.truncate(if page == 0 { 1 } else { 6000 });
    value
}

/// Writes a store as the earlier releases have. The first ones have compressed their values, and have used the journal.
fn write_earlier(directory: &Path, compression: CompressionType) {
    let database = Database::builder(directory).open().unwrap();
    let separation = KvSeparationOptions::default()
        .compression(compression)
        .separation_threshold(32)
        .file_target_size(128 << 10);
    let options = || KeyspaceCreateOptions::default().with_kv_separation(Some(separation));
    let pages = database.keyspace("pages", options).unwrap();
    let meta = database.keyspace("meta", Default::default).unwrap();
    let key = |page: u32| VersionKey::stored(&page.to_be_bytes(), Lsn(1));
    for page in 0..200 {
        pages.insert(key(page), value(page)).unwrap();
        meta.insert(key(page), "meta").unwrap();
    }
    for keyspace in [&pages, &meta] {
        keyspace.rotate_memtable_and_wait().unwrap();
        // The later ones have bypassed the journal, whose replay would undo these deletions.
        for page in 100..200 {
            keyspace.tree.remove(key(page), database.supervisor.seqno.next());
        }
        keyspace.rotate_memtable_and_wait().unwrap();
    }
    meta.tree.major_compact(u64::MAX, u64::MAX).unwrap();
}

fn blob_inodes(directory: &Path) -> Vec<u64> {
    let blobs = files_below(directory).into_iter();
    let blobs = blobs.filter(|path| path.parent().unwrap().ends_with("blobs"));
    blobs.map(|path| path.metadata().unwrap().ino()).collect()
}

fn check(store: &FjallStore, pages: impl Iterator<Item = u32>) {
    let view = store.view();
    let found = view.scan(Space::Pages, &[], &[255]).map(Result::unwrap);
    let found = BTreeMap::from_iter(found.map(|(version, value)| (version.key, value.to_vec())));
    assert!(
        found
            == pages
                .map(|page| (page.to_be_bytes().to_vec(), value(page)))
                .collect()
    );
    assert_eq!(
        view.scan(Space::Meta, &[], &[255]).map(Result::unwrap).count(),
        100
    );
}

#[test]
fn an_earlier_store_keeps_its_files_of_images_and_gives_up_their_garbage() {
    assert!((1..100).any(|page| lz4_flex::compress(&value(page)).len() == value(page).len()));
    for compression in [CompressionType::None, CompressionType::Lz4] {
        let directory = tempfile::tempdir().unwrap();
        let settings = FjallSettings {
            value_file_bytes: 128 << 10,
            ..FjallSettings::default()
        };
        let open = || FjallStore::open(directory.path(), &settings).unwrap();
        write_earlier(directory.path(), compression);
        let before = blob_inodes(directory.path());
        let store = open();
        check(&store, 0..100);
        let shared = blob_inodes(directory.path())
            .into_iter()
            .filter(|inode| before.contains(inode));
        assert_eq!(shared.count(), 5);
        assert!(!directory.path().join("keyspaces").exists());

        let mut batch = StoreBatch::default();
        for page in (1..100_u32).step_by(2) {
            let (key, lsn) = (page.to_be_bytes().to_vec(), Lsn(1));
            batch.delete(Space::Pages, &VersionKey { key, lsn });
        }
        store.commit(batch).unwrap();
        while store.reclaim_space().unwrap() {}
        assert!(store.disk_bytes() < 80 * 6000, "{}", store.disk_bytes());
        drop(store);
        check(&open(), (0..100).step_by(2));
    }
}
