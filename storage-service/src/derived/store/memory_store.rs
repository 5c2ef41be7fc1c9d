//! An in-memory store for tests, and for benchmarks that measure what is built on a store without the work of an
//! engine.
//!
//! None of its contents survive the process.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;
use types::Lsn;

use super::{PageStore, Space, StoreBatch, StoreError, StoreView, Version, VersionKey};

/// Stores by directory. Opening a directory again returns the same store.
#[derive(Clone, Default, Debug)]
pub struct MemoryStores(Arc<ByDirectory>);

type ByDirectory = Mutex<HashMap<PathBuf, MemoryStore>>;

impl MemoryStores {
    /// Returns the store of `directory`. The directory is created and stays empty.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn open(&self, directory: &Path) -> Result<MemoryStore, StoreError> {
        fs::create_dir_all(directory).map_err(|error| StoreError::Failed(error.to_string()))?;
        let mut stores = self.0.lock();
        let store = stores.entry(directory.to_owned()).or_default();
        store.0.write().stores = Arc::downgrade(&self.0);
        Ok(store.clone())
    }
}

/// An in-memory page store. Clones are the same store.
#[derive(Clone, Default, Debug)]
pub struct MemoryStore(Arc<RwLock<StoredVersions>>);

#[derive(Default, Debug)]
struct StoredVersions {
    /// The stores to which snapshots are added.
    stores: Weak<ByDirectory>,
    /// Number of commits so far.
    commits: u64,
    pages: BTreeMap<Vec<u8>, Values>,
    meta: BTreeMap<Vec<u8>, Values>,
    /// Number of open views, by the last commit that they see.
    views: BTreeMap<u64, usize>,
    /// Keys with values that only views see.
    replaced: Vec<(Space, Vec<u8>)>,
    bytes: u64,
    is_incremental: bool,
    incremental_commits: u64,
}

/// The values of a key, oldest first. All but the last one are kept only for views.
type Values = SmallVec<[Value; 1]>;

#[derive(Debug)]
struct Value {
    bytes: Bytes,
    /// The value is visible from this commit on, up to but not including the one in `until`.
    from: u64,
    until: u64,
}

impl StoredVersions {
    fn space(&self, space: Space) -> &BTreeMap<Vec<u8>, Values> {
        match space {
            Space::Pages => &self.pages,
            Space::Meta => &self.meta,
        }
    }

    fn space_mut(&mut self, space: Space) -> &mut BTreeMap<Vec<u8>, Values> {
        match space {
            Space::Pages => &mut self.pages,
            Space::Meta => &mut self.meta,
        }
    }

    fn change(&mut self, space: Space, key: Vec<u8>, value: Option<Bytes>) {
        let commit = self.commits;
        let (mut more, mut less) = (0, 0);
        let is_replaced = match self.space_mut(space).entry(key.clone()) {
            std::collections::btree_map::Entry::Vacant(_) if value.is_none() => false,
            entry => {
                let values = entry.or_default();
                let last = values.last_mut().filter(|last| last.until == u64::MAX);
                let is_replaced = last.is_some();
                if let Some(last) = last {
                    last.until = commit;
                    less = last.bytes.len() as u64;
                }
                if let Some(bytes) = value {
                    more = bytes.len() as u64;
                    values.push(Value {
                        bytes,
                        from: commit,
                        until: u64::MAX,
                    });
                }
                is_replaced
            }
        };
        self.bytes = self.bytes + more - less;
        if is_replaced {
            self.replaced.push((space, key));
        }
    }

    /// Drops replaced values once there are no views.
    fn clean(&mut self) {
        if !self.views.is_empty() {
            return;
        }
        for (space, key) in std::mem::take(&mut self.replaced) {
            let values = self.space_mut(space);
            if let Some(of_key) = values.get_mut(&key) {
                of_key.retain(|value| value.until == u64::MAX);
                if of_key.is_empty() {
                    values.remove(&key);
                }
            }
        }
    }
}

impl MemoryStore {
    /// Returns how many commits were made with [incremental writeback](PageStore::set_incremental_writeback), which has no
    /// other effect here.
    pub fn incremental_commits(&self) -> u64 {
        self.0.read().incremental_commits
    }
}

impl PageStore for MemoryStore {
    fn view(&self) -> Box<dyn StoreView> {
        let mut contents = self.0.write();
        let commits = contents.commits;
        *contents.views.entry(commits).or_insert(0) += 1;
        Box::new(MemoryView {
            store: self.clone(),
            commits,
        })
    }

    fn commit(&self, batch: StoreBatch) -> Result<(), StoreError> {
        let mut contents = self.0.write();
        contents.commits += 1;
        contents.incremental_commits += u64::from(contents.is_incremental);
        for (space, key, value) in batch.changes {
            contents.change(space, key, value);
        }
        contents.clean();
        Ok(())
    }

    fn flush(&self, _space: Space) -> Result<(), StoreError> {
        Ok(())
    }

    fn snapshot(&self, directory: &Path) -> Result<Box<dyn StoreView>, StoreError> {
        let stores = self.0.read().stores.upgrade();
        let stores = stores.ok_or_else(|| StoreError::Failed("it belongs to no directory".to_owned()))?;
        fs::create_dir(directory).map_err(|error| StoreError::Failed(error.to_string()))?;
        let copy = MemoryStore::default();
        let contents = self.0.read();
        for space in [Space::Pages, Space::Meta] {
            for (key, values) in contents.space(space) {
                let value = values.last().filter(|last| last.until == u64::MAX);
                copy.0
                    .write()
                    .change(space, key.clone(), value.map(|value| value.bytes.clone()));
            }
        }
        drop(contents);
        let view = copy.view();
        stores.lock().insert(directory.to_owned(), copy);
        Ok(view)
    }

    fn reclaim_space(&self) -> Result<bool, StoreError> {
        self.0.write().clean();
        Ok(false)
    }

    fn set_incremental_writeback(&self, is_incremental: bool) {
        self.0.write().is_incremental = is_incremental;
    }

    fn estimated_versions(&self, space: Space) -> u64 {
        self.0.read().space(space).len() as u64
    }

    fn disk_bytes(&self) -> u64 {
        self.0.read().bytes
    }
}

struct MemoryView {
    store: MemoryStore,
    commits: u64,
}

impl MemoryView {
    fn seen<'v>(&self, values: &'v Values) -> Option<&'v Bytes> {
        let seen = |value: &&Value| value.from <= self.commits && self.commits < value.until;
        values.iter().find(seen).map(|value| &value.bytes)
    }

    fn collect<T>(
        &self,
        space: Space,
        range: impl RangeBounds<[u8]>,
        item: impl Fn(VersionKey, &Bytes) -> T,
    ) -> Vec<Result<T, StoreError>> {
        let contents = self.store.0.read();
        contents
            .space(space)
            .range::<[u8], _>(range)
            .filter_map(|(key, values)| Some((key, self.seen(values)?)))
            .map(|(key, bytes)| VersionKey::parse(key).map(|version| item(version, bytes)))
            .collect()
    }
}

impl Drop for MemoryView {
    fn drop(&mut self) {
        let mut contents = self.store.0.write();
        if let Some(views) = contents.views.get_mut(&self.commits) {
            *views -= 1;
            if *views == 0 {
                contents.views.remove(&self.commits);
            }
        }
    }
}

impl StoreView for MemoryView {
    fn newest(&self, space: Space, key: &[u8], at: Lsn) -> Result<Option<(Lsn, Bytes)>, StoreError> {
        let contents = self.store.0.read();
        let (from, to) = (VersionKey::stored(key, Lsn::INVALID), VersionKey::stored(key, at));
        let mut versions = contents.space(space).range(from..=to).rev();
        let newest = versions.find_map(|(key, values)| Some((key, self.seen(values)?)));
        let Some((key, bytes)) = newest else {
            return Ok(None);
        };
        Ok(Some((VersionKey::parse(key)?.lsn, bytes.clone())))
    }

    fn versions(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = Result<VersionKey, StoreError>> + '_> {
        let range = (Bound::Included(from), Bound::Excluded(to));
        Box::new(self.collect(space, range, |version, _| version).into_iter())
    }

    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Version, StoreError>> + '_> {
        let range = (Bound::Included(from), Bound::Excluded(to));
        let with_value = |version, bytes: &Bytes| (version, bytes.clone());
        Box::new(self.collect(space, range, with_value).into_iter())
    }
}
