//! Reads a store as of one moment.

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lsm_tree::{AbstractTree, Guard, SeqNo};
use types::Lsn;

use super::entries::{self, Value};
use super::tree_error;
use super::trees::Trees;
use crate::derived::store::{Space, StoreError, StoreView, Version, VersionKey};

/// How many versions to step over before seeking instead.
const STEPS_PER_SEEK: usize = 16;
/// A read that takes this long has waited for the disk.
const SLOW_READ: Duration = Duration::from_micros(80);

pub struct View {
    trees: Arc<Trees>,
    seqno: SeqNo,
}

/// A version whose image has not been read.
struct Entry {
    /// In the form of [`VersionKey::stored`].
    key: Bytes,
    value: Bytes,
}

impl View {
    pub fn new(trees: &Arc<Trees>) -> View {
        View {
            trees: Arc::clone(trees),
            seqno: trees.begin_view(),
        }
    }

    fn entries(
        &self,
        space: Space,
        from: &[u8],
        to: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = Result<Entry, StoreError>> + use<> {
        let in_tree = |key: &[u8]| match space {
            Space::Pages => entries::version_key(key),
            Space::Meta => key.to_vec(),
        };
        let prefix_bytes = usize::from(space == Space::Pages);
        let bounds = (Bound::Included(in_tree(from)), to.map(in_tree));
        self.trees
            .tree(space)
            .range(bounds, self.seqno, None)
            .map(move |entry| {
                let (key, value) = entry.into_inner().map_err(tree_error)?;
                let mut key = Bytes::from(key);
                bytes::Buf::advance(&mut key, prefix_bytes);
                Ok(Entry {
                    key,
                    value: value.into(),
                })
            })
    }

    /// Returns the versions of the keys from `first` to `last`, from the newest of `last` at or below `at` down.
    fn descend(
        &self,
        space: Space,
        (first, last): (&[u8], &[u8]),
        at: Lsn,
    ) -> impl Iterator<Item = Result<Entry, StoreError>> + use<> {
        let (from, to) = (
            VersionKey::stored(first, Lsn::INVALID),
            VersionKey::stored(last, at),
        );
        self.entries(space, &from, Bound::Included(&to)).rev()
    }

    fn read(&self, space: Space, entry: Entry) -> Result<(Lsn, Bytes), StoreError> {
        let value = match space {
            Space::Meta => entry.value,
            Space::Pages => match Value::decode(&entry.value)? {
                Value::Inline(value) => value,
                Value::InBlob(place) => self.trees.blobs.read(&entry.key, place)?,
            },
        };
        Ok((VersionKey::split(&entry.key)?.1, value))
    }

    /// Finds the newest version of each of the ascending `keys`. Walks down with one iterator, as long as the next key is near.
    fn find_each(&self, space: Space, keys: &[&[u8]], at: Lsn) -> Result<Vec<Option<Entry>>, StoreError> {
        let mut found = Vec::from_iter(keys.iter().map(|_| None));
        let mut open = keys;
        while let (Some(first), Some(last)) = (open.first(), open.last()) {
            let mut entries = self.descend(space, (first, last), at);
            let mut skipped = 0;
            while skipped < STEPS_PER_SEEK && !open.is_empty() {
                let Some(entry) = entries.next().transpose()? else {
                    return Ok(found);
                };
                let (key, lsn) = VersionKey::split(&entry.key)?;
                open = &keys[..open.partition_point(|other| *other <= key)];
                skipped += 1;
                if lsn <= at && open.last() == Some(&key) {
                    (open, skipped) = (&keys[..open.len() - 1], 0);
                    found[open.len()] = Some(entry);
                }
            }
        }
        Ok(found)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.trees.end_view(self.seqno);
    }
}

impl StoreView for View {
    fn newest(&self, space: Space, key: &[u8], at: Lsn) -> Result<Option<(Lsn, Bytes)>, StoreError> {
        let newest = self.descend(space, (key, key), at).next();
        newest.map(|entry| self.read(space, entry?)).transpose()
    }

    /// Once a read has waited for the disk, the others overlap.
    fn newest_of_each(
        &self,
        space: Space,
        keys: &[&[u8]],
        at: Lsn,
    ) -> Result<Vec<Option<(Lsn, Bytes)>>, StoreError> {
        let found = match keys.is_sorted_by(|one, next| one < next) {
            true => self.find_each(space, keys, at)?,
            false => {
                let find = |key: &&[u8]| self.descend(space, (key, key), at).next().transpose();
                keys.iter().map(find).collect::<Result<_, _>>()?
            }
        };
        let (mut found, mut values) = (found.into_iter(), Vec::with_capacity(keys.len()));
        let mut may_prefetch = space == Space::Pages;
        while let Some(entry) = found.next() {
            let began = Instant::now();
            values.push(entry.map(|entry| self.read(space, entry)).transpose()?);
            if may_prefetch && began.elapsed() >= SLOW_READ {
                may_prefetch = false;
                let places = found.as_slice().iter().flatten();
                for place in places.filter_map(|entry| Value::decode(&entry.value).ok()?.place()) {
                    self.trees.blobs.prefetch(place);
                }
            }
        }
        Ok(values)
    }

    fn versions(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = Result<VersionKey, StoreError>> + '_> {
        let entries = self.entries(space, from, Bound::Excluded(to));
        Box::new(entries.map(|entry| VersionKey::parse(&entry?.key)))
    }

    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Version, StoreError>> + '_> {
        Box::new(self.entries(space, from, Bound::Excluded(to)).map(move |entry| {
            let entry = entry?;
            Ok((VersionKey::parse(&entry.key)?, self.read(space, entry)?.1))
        }))
    }
}
