//! The stores of releases up to 0.2.0: a database of fjall 3.1.13 with the keyspaces `pages` and `meta`, below `keyspaces/`.
//!
//! The conversion writes only the keys of pages anew, and links the other files, so clones go on sharing them. The file `version`
//! decides which format counts, so an interrupted conversion begins again.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use bytes::Bytes;
use fjall::compaction::Leveled;
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions};
use lsm_tree::{AbstractTree, AnyTree, InternalValue, SeqNo, Tree, ValueType};

use super::blobs::{HEADER_BYTES, Place};
use super::directory::{self, BLOBS, META, PAGES};
use super::entries::{self, Value};
use super::snapshot::{TreeFiles, link_all};
use super::writer::{Commit, LEAST_BLOB_BYTES};
use super::{FjallSettings, FjallStore, error_of, tree_error};
use crate::derived::background::cleanup::END_OF_KEYS;
use crate::derived::store::{PageStore, Space, StoreError, StoreView, VersionKey};

pub const FORMAT: u8 = 3;
const KEYSPACES: &str = "keyspaces";
const JOURNAL: &str = "0.jnl";
const VERSIONS_PER_COMMIT: usize = 1000;

pub fn convert(directory: &Path, settings: &FjallSettings) -> Result<(), StoreError> {
    let failed = error_of(directory);
    tracing::info!("converting the page store in {}", directory.display());
    empty_journal(directory).map_err(&failed)?;
    // Without threads, the engine changes no file. It holds the directory's lock.
    let database = Database::builder(directory).worker_threads_unchecked(0).open()?;
    let keyspace = |name: &str| match database.keyspace_exists(name) {
        true => Ok(database.keyspace(name, KeyspaceCreateOptions::default)?),
        false => Err(StoreError::Damaged(format!(
            "{} has no keyspace {name}",
            directory.display()
        ))),
    };
    let (pages, meta) = (keyspace(PAGES)?, keyspace(META)?);
    for name in [BLOBS, PAGES, META] {
        remove_directory(&directory.join(name)).map_err(&failed)?;
    }
    let meta = TreeFiles::of(&meta.tree).map_err(&failed)?;
    meta.link(&directory.join(META)).map_err(&failed)?;
    let store = FjallStore::open_parts(directory, settings, None)?;
    convert_pages(&pages, &store)?;
    drop(store);
    directory::mark_complete(directory).map_err(&failed)
}

fn convert_pages(pages: &Keyspace, store: &FjallStore) -> Result<(), StoreError> {
    let AnyTree::Blob(tree) = &pages.tree else {
        return Err(StoreError::Damaged(
            "the images are not apart from their keys".to_owned(),
        ));
    };
    let (manifest, blobs) = (tree.current_version(), &store.trees.blobs.directory);
    link_all(
        manifest.blob_files.iter().map(|file| file.path().to_owned()),
        blobs,
    )
    .map_err(error_of(blobs))?;
    store.commit_with(|commit| {
        manifest
            .blob_files
            .iter()
            .for_each(|file| commit.reserve_file(file.id()));
        Ok(())
    })?;
    let latest = tree.get_version_history_lock().latest_version();
    let mut versions = Tree::create_internal_range::<&[u8], _>(latest, &.., SeqNo::MAX, None).peekable();
    while versions.peek().is_some() {
        let mut some = versions.by_ref().take(VERSIONS_PER_COMMIT);
        store.commit_with(|commit| {
            some.try_for_each(|version| convert_version(pages, &version.map_err(tree_error)?, commit))
        })?;
    }
    for file in manifest.blob_files.iter() {
        store
            .trees
            .writer
            .lock()
            .count_tail(file.id(), &store.trees.blobs)?;
    }
    store.flush(Space::Pages)
}

fn convert_version(
    pages: &Keyspace,
    version: &InternalValue,
    commit: &mut Commit<'_>,
) -> Result<(), StoreError> {
    let key = &version.key.user_key;
    if version.key.value_type != ValueType::Indirection {
        return commit.set(Space::Pages, key.to_vec(), Some(version.value.clone().into()));
    }
    // `BlobIndirection` of lsm-tree 3.1.10.
    let [offset, file, content_bytes, value_bytes] = entries::decode(&version.value)?;
    let options = pages.config.kv_separation_opts.as_ref();
    if content_bytes == value_bytes && options.is_some_and(|it| it.compression != CompressionType::None) {
        // This block would pass for the value itself.
        return commit.set(Space::Pages, key.to_vec(), pages.get(key)?.map(Into::into));
    }
    let bytes = (HEADER_BYTES + key.len()) as u32 + content_bytes as u32;
    commit.insert(key, &Value::InBlob(Place { file, offset, bytes }))
}

/// Removes the files that a conversion has replaced.
pub fn remove_files(directory: &Path) -> io::Result<()> {
    if directory.join(JOURNAL).exists() {
        // The last process may have ended before the new format was durable.
        directory::sync(directory)?;
        remove_directory(&directory.join(KEYSPACES))?;
        fs::remove_file(directory.join(JOURNAL))?;
    }
    Ok(())
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces the engine's journal with an empty one, because its replay would bring back what was deleted since. Without any
/// journal, the engine would restart its count of commits and see none of the flushed data (`Database::recover`).
fn empty_journal(directory: &Path) -> io::Result<()> {
    let empty = directory.join(JOURNAL);
    File::create(&empty)?.sync_all()?;
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path != empty && path.extension().is_some_and(|end| end == "jnl") {
            fs::remove_file(path)?;
        }
    }
    directory::sync(directory)
}

/// Durably fills the new directory `to` with a copy that release 0.2.0 can open. `convert` gives the value for a page.
///
/// # Errors
/// An image is damaged, or the disk fails. The caller then removes `to`.
pub(crate) fn write_format_3(
    view: &dyn StoreView,
    to: &Path,
    convert: impl Fn(&[u8], Bytes) -> Result<Bytes, StoreError>,
) -> Result<(), StoreError> {
    let settings = FjallSettings::default();
    let database = Database::builder(to).worker_threads(1).open()?;
    let separation = KvSeparationOptions::default()
        .compression(CompressionType::None)
        .separation_threshold(LEAST_BLOB_BYTES as u32)
        .file_target_size(settings.value_file_bytes)
        .staleness_threshold(settings.garbage_share);
    let strategy = Leveled::default().with_table_target_size(settings.key_file_bytes);
    let of_pages = KeyspaceCreateOptions::default()
        .with_kv_separation(Some(separation))
        .compaction_strategy(std::sync::Arc::new(strategy));
    for (space, name, options) in [
        (Space::Pages, PAGES, of_pages),
        (Space::Meta, META, Default::default()),
    ] {
        let keyspace = database.keyspace(name, || options)?;
        let mut ingestion = keyspace.start_ingestion()?;
        for version in view.scan(space, &[], END_OF_KEYS) {
            let (version, mut value) = version?;
            if space == Space::Pages {
                value = convert(&version.key, value)?;
            }
            ingestion.write(VersionKey::stored(&version.key, version.lsn), value)?;
        }
        ingestion.finish()?;
        if keyspace.is_kv_separated() {
            // The engine syncs only the content of these files.
            let blobs = keyspace.path().join(BLOBS);
            directory::sync(&blobs).map_err(error_of(&blobs))?;
        }
    }
    Ok(())
}
