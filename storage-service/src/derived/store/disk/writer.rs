//! Makes commits: appends images to the newest blob file, and counts the live bytes of all files.
//!
//! The counts are exact, and reach the tree in the same flush as the versions that have changed them. So a file without live bytes
//! can be removed unread.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::{AbstractTree, AnyTree, Guard, SeqNo};
use types::Lsn;

use super::blobs::{self, BlobFiles, FileId, Place, Record};
use super::entries::{self, HIGHEST_LSN, USAGE, Usage, Value};
use super::trees::Trees;
use super::{error_of, tree_error};
use crate::derived::store::{Space, StoreError, VersionKey};

/// Size below which values stay in the tree: markers. The smallest compressed image is larger.
pub const LEAST_BLOB_BYTES: usize = 32;

/// The state that commits change, besides the trees.
#[derive(Default)]
pub struct Writer {
    /// The files that have live bytes, and the open one.
    pub files: BTreeMap<FileId, Usage>,
    /// The sum over `files`.
    pub total: Usage,
    pub highest_lsn: Lsn,
    /// The file that grows.
    open: Option<(FileId, Arc<File>)>,
    next_id: FileId,
    /// The files whose entries in the tree are out of date.
    changed: BTreeSet<FileId>,
    /// The files that have lost their last live record since the last flush, and their total size.
    dead: Vec<FileId>,
    pub dead_bytes: u64,
    pub unsynced: Unsynced,
}

/// The writes to blob files that may not be durable.
#[derive(Default)]
pub struct Unsynced {
    pub files: Vec<(FileId, Arc<File>)>,
    pub bytes: u64,
    pub has_new_names: bool,
}

impl Writer {
    /// Reads the counts, and removes the files that no flush has listed.
    pub fn recover(pages: &AnyTree, blobs: &BlobFiles) -> Result<Writer, StoreError> {
        let mut writer = Writer::default();
        for entry in pages.prefix([USAGE], SeqNo::MAX, None) {
            let (key, value) = entry.into_inner().map_err(tree_error)?;
            let (file, usage) = Usage::decode(&key, &value)?;
            writer.total.bytes += usage.bytes;
            writer.total.live_bytes += usage.live_bytes;
            writer.files.insert(file, usage);
        }
        if let Some(value) = pages.get([HIGHEST_LSN], SeqNo::MAX).map_err(tree_error)? {
            writer.highest_lsn = Lsn(entries::decode::<1>(&value)?[0]);
        }
        let failed = error_of(&blobs.directory);
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(&blobs.directory).map_err(&failed)? {
            found.extend(
                entry
                    .map_err(&failed)?
                    .file_name()
                    .to_string_lossy()
                    .parse::<FileId>(),
            );
        }
        if let Some(file) = writer.files.keys().find(|file| !found.contains(file)) {
            return Err(StoreError::Damaged(format!(
                "{} is missing",
                blobs.path(*file).display()
            )));
        }
        for file in found {
            writer.next_id = file + 1;
            match writer.files.contains_key(&file) {
                true => writer.drop_if_dead(file),
                false => blobs.remove(file)?,
            }
        }
        if let Some(&newest) = writer.files.keys().next_back() {
            writer.count_tail(newest, blobs)?;
        }
        Ok(writer)
    }

    /// Counts what follows the known records of a sealed file as garbage.
    pub fn count_tail(&mut self, file: FileId, blobs: &BlobFiles) -> Result<(), StoreError> {
        let (path, Some(usage)) = (blobs.path(file), self.files.get_mut(&file)) else {
            return Ok(());
        };
        let tail_bytes = path
            .metadata()
            .map_err(error_of(&path))?
            .len()
            .saturating_sub(usage.bytes);
        if tail_bytes > 0 {
            usage.bytes += tail_bytes;
            self.total.bytes += tail_bytes;
            self.changed.insert(file);
        }
        Ok(())
    }

    pub fn open_file(&self) -> Option<FileId> {
        self.open.as_ref().map(|(id, _)| *id)
    }

    /// Ends the file that grows.
    pub fn seal(&mut self) {
        if let Some((id, _)) = self.open.take() {
            self.drop_if_dead(id);
        }
    }

    fn drop_if_dead(&mut self, file: FileId) {
        let usage = self.files[&file];
        if usage.live_bytes == 0 && self.open_file() != Some(file) {
            self.files.remove(&file);
            self.total.bytes -= usage.bytes;
            self.changed.insert(file);
            self.dead.push(file);
            self.dead_bytes += usage.bytes;
        }
    }

    /// Counts a record as live.
    fn add(&mut self, place: Place) {
        let (usage, bytes) = (self.files.entry(place.file).or_default(), u64::from(place.bytes));
        let grown = (place.offset + bytes).saturating_sub(usage.bytes);
        for usage in [usage, &mut self.total] {
            usage.bytes += grown;
            usage.live_bytes += bytes;
        }
        self.changed.insert(place.file);
    }

    fn release(&mut self, place: Place) -> Result<(), StoreError> {
        let bytes = u64::from(place.bytes);
        let usage = self
            .files
            .get_mut(&place.file)
            .filter(|usage| usage.live_bytes >= bytes);
        let wrong = || StoreError::Damaged(format!("the live bytes of blob file {} are wrong", place.file));
        usage.ok_or_else(wrong)?.live_bytes -= bytes;
        self.total.live_bytes -= bytes;
        self.changed.insert(place.file);
        self.drop_if_dead(place.file);
        Ok(())
    }

    /// Puts the counts into a memtable that is about to be flushed. Returns the files that this flush no longer lists.
    pub fn save(&mut self, pages: &AnyTree, seqno: SeqNo) -> Vec<FileId> {
        for file in std::mem::take(&mut self.changed) {
            match self.files.get(&file) {
                Some(usage) => pages.insert(entries::usage_key(file), usage.encode(), seqno),
                None => pages.remove(entries::usage_key(file), seqno),
            };
        }
        if !pages.active_memtable().is_empty() {
            pages.insert([HIGHEST_LSN], entries::encode_lsn(self.highest_lsn), seqno);
        }
        self.dead_bytes = 0;
        std::mem::take(&mut self.dead)
    }
}

/// A commit in progress. After an error, the store must neither show nor flush it.
pub struct Commit<'a> {
    trees: &'a Trees,
    writer: &'a mut Writer,
    seqno: SeqNo,
    /// Records for the end of the open file.
    buffer: Vec<u8>,
}

impl<'a> Commit<'a> {
    pub fn new(trees: &'a Trees, writer: &'a mut Writer, seqno: SeqNo) -> Commit<'a> {
        Commit {
            trees,
            writer,
            seqno,
            buffer: Vec::new(),
        }
    }

    /// Sets or deletes the version with this stored key.
    pub fn set(&mut self, space: Space, key: Vec<u8>, value: Option<Bytes>) -> Result<(), StoreError> {
        let tree = self.trees.tree(space);
        match (space, value) {
            (Space::Meta, Some(value)) => drop(tree.insert(key, value, self.seqno)),
            (Space::Meta, None) => drop(tree.remove(key, self.seqno)),
            (Space::Pages, None) => {
                if let Some(old) = self.trees.latest(&key)? {
                    tree.remove(entries::version_key(&key), self.seqno);
                    old.place().map_or(Ok(()), |place| self.writer.release(place))?;
                }
            }
            (Space::Pages, Some(value)) => {
                assert!(value.len() <= blobs::MAX_VALUE_BYTES, "a value is too large");
                let old = self.trees.latest(&key)?.and_then(|old| old.place());
                let new = match value.len() < LEAST_BLOB_BYTES {
                    true => Value::Inline(value),
                    false => Value::InBlob(self.append(|buffer| blobs::encode(&key, &value, buffer))?),
                };
                self.insert(&key, &new)?;
                old.map_or(Ok(()), |place| self.writer.release(place))?;
            }
        }
        Ok(())
    }

    /// Moves a record to the open file, if its version is still at `place`.
    pub fn relocate(&mut self, record: &Record, place: Place) -> Result<(), StoreError> {
        if !self.trees.is_live(record, place)? {
            return Ok(());
        }
        let new = self.append(|buffer| buffer.extend_from_slice(record.as_bytes()))?;
        self.insert(record.key(), &Value::InBlob(new))?;
        self.writer.release(place)
    }

    /// Makes the store keep a file that is already in its directory.
    pub fn reserve_file(&mut self, file: FileId) {
        self.writer.next_id = self.writer.next_id.max(file + 1);
    }

    /// Adds a version, without regard to one that it replaces.
    pub fn insert(&mut self, key: &[u8], value: &Value) -> Result<(), StoreError> {
        self.writer.highest_lsn = self.writer.highest_lsn.max(VersionKey::split(key)?.1);
        if let Some(place) = value.place() {
            self.writer.add(place);
        }
        let pages = self.trees.tree(Space::Pages);
        pages.insert(entries::version_key(key), value.encode(), self.seqno);
        Ok(())
    }

    /// Returns the place of the record that `encode` adds to a buffer. It must be inserted next.
    fn append(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<Place, StoreError> {
        let has_room = |file: &FileId| self.writer.files[file].bytes < self.trees.settings.value_file_bytes;
        let file = match self.writer.open_file().filter(has_room) {
            Some(file) => file,
            None => self.begin_file()?,
        };
        let start = self.buffer.len();
        encode(&mut self.buffer);
        Ok(Place {
            file,
            offset: self.writer.files[&file].bytes,
            bytes: (self.buffer.len() - start) as u32,
        })
    }

    fn begin_file(&mut self) -> Result<FileId, StoreError> {
        self.write_buffer()?;
        let writer = &mut *self.writer;
        writer.seal();
        let (id, path) = (writer.next_id, self.trees.blobs.path(writer.next_id));
        writer.open = Some((id, Arc::new(File::create_new(&path).map_err(error_of(&path))?)));
        blobs::encode_identity(&mut self.buffer);
        let bytes = self.buffer.len() as u64;
        writer.files.insert(id, Usage { bytes, live_bytes: 0 });
        writer.total.bytes += bytes;
        writer.next_id += 1;
        writer.unsynced.has_new_names = true;
        Ok(id)
    }

    /// Must be called before the commit is shown.
    pub fn write_buffer(&mut self) -> Result<(), StoreError> {
        let Some((id, file)) = self.writer.open.as_ref().filter(|_| !self.buffer.is_empty()) else {
            return Ok(());
        };
        let written = (&**file).write_all(&self.buffer);
        written.map_err(|error| error_of(&self.trees.blobs.path(*id))(error))?;
        let unsynced = &mut self.writer.unsynced;
        if unsynced.files.last().is_none_or(|(last, _)| last != id) {
            unsynced.files.push((*id, Arc::clone(file)));
        }
        unsynced.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
