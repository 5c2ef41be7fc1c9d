//! Imports a base into a fresh store, or into the files of an [`Origin`]. The store can be filled in any order, and counts only
//! once it is complete and synced.
//!
//! ```text
//! derived/store-<import>   one directory per import
//! derived/copy-<id>        one per snapshot that was copied from a peer
//! derived/CURRENT          the name of the complete one
//! ```
//! An unfinished import is a directory that `CURRENT` does not name; the next import removes it.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use types::{BLOCK_SIZE, ContentItem, Lsn, PageKey, RelFork};
use wal::ControlFile;

use super::base::ImportedBase;
use super::origin::Origin;
use crate::derived::Derived;
use crate::derived::error::DerivedError;
use crate::derived::pages::stored_page::StoredPage;
use crate::derived::settings::DerivedSettings;
use crate::derived::state::encode_size;
use crate::derived::state::marks::Mark;
use crate::derived::state::meta_key::{MetaKey, VolumeItem, encode_value};
use crate::derived::state::record_changes::{OriginValue, PreparedValue};
use crate::derived::store::{PageStore, Space, StoreBatch};

const CURRENT: &str = "CURRENT";
pub const STORE_PREFIX: &str = "store-";
pub const COPY_PREFIX: &str = "copy-";
/// Bytes in one commit.
const BATCH_BYTES: usize = 1 << 20;
/// Size of the pieces in which a WAL prefix is stored.
pub(super) const WAL_PIECE_BYTES: usize = 1 << 20;

/// An import under way.
pub struct Import {
    root: PathBuf,
    name: String,
    store: Box<dyn PageStore>,
    base: ImportedBase,
    origin: Option<Origin>,
    control: Option<ControlFile>,
    batch: StoreBatch,
}

/// Returns the error for a failed operation on a path.
pub fn io_error(what: &str, path: &Path, error: &io::Error) -> DerivedError {
    DerivedError::Store(format!("{what} {}: {error}", path.display()))
}

/// Creates the directory that contains the stores.
///
/// # Errors
/// The disk fails, or the name is taken by something else.
pub fn make_directory(root: &Path) -> Result<(), DerivedError> {
    fs::create_dir_all(root).map_err(|error| io_error("making", root, &error))
}

/// Returns the directory of the complete store, if there is one.
///
/// # Errors
/// The directory cannot be read.
pub fn current_store(root: &Path) -> Result<Option<PathBuf>, DerivedError> {
    let path = root.join(CURRENT);
    match fs::read_to_string(&path) {
        Ok(name) => Ok(Some(root.join(name.trim_end()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(DerivedError::Damaged(format!("{}: {error}", path.display())))
        }
        Err(error) => Err(io_error("reading", &path, &error)),
    }
}

/// Removes all stores but the complete one.
///
/// # Errors
/// A directory cannot be read or removed.
pub fn remove_replaced(root: &Path) -> Result<(), DerivedError> {
    let current = current_store(root)?;
    let entries = fs::read_dir(root).map_err(|error| io_error("reading", root, &error))?;
    for entry in entries {
        let path = entry.map_err(|error| io_error("reading", root, &error))?.path();
        let is_store = path.file_name().is_some_and(|name| {
            let name = name.to_string_lossy();
            name.starts_with(STORE_PREFIX) || name.starts_with(COPY_PREFIX)
        });
        if is_store && Some(&path) != current.as_ref() {
            fs::remove_dir_all(&path).map_err(|error| io_error("removing", &path, &error))?;
        }
    }
    Ok(())
}

/// Removes all stores, beginning with the name of the complete one.
///
/// # Errors
/// The disk fails.
pub fn remove_all(root: &Path) -> Result<(), DerivedError> {
    let path = root.join(CURRENT);
    match fs::remove_file(&path) {
        Ok(()) => sync_directory(root)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => make_directory(root)?,
        Err(error) => return Err(io_error("removing", &path, &error)),
    }
    remove_replaced(root)
}

impl Import {
    /// Begins an import, after removing what an unfinished one left.
    ///
    /// # Errors
    /// The directory cannot be used, or the origin does not fit.
    pub fn begin(
        root: &Path,
        mut base: ImportedBase,
        origin: Option<(&Derived, Lsn)>,
        settings: &DerivedSettings,
    ) -> Result<Import, DerivedError> {
        remove_replaced(root)?;
        // The complete store may come from an earlier attempt at the same import.
        let attempt = uuid::Uuid::new_v4();
        let name = format!("{STORE_PREFIX}{}-{}", base.base.id.simple(), attempt.simple());
        let directory = root.join(&name);
        let (origin, store) = match origin {
            Some(origin) => {
                let (origin, store) = Origin::link(origin, &directory, &mut base, settings)?;
                (Some(origin), store)
            }
            None => (None, settings.limited_store().open(&directory)?),
        };
        Ok(Import {
            root: root.to_owned(),
            name,
            store,
            base,
            origin,
            control: None,
            batch: StoreBatch::default(),
        })
    }

    pub fn base(&self) -> &ImportedBase {
        &self.base
    }

    /// Adds items to the import.
    ///
    /// # Errors
    /// An item is malformed, or the store fails. The import must then be begun again.
    pub fn add(&mut self, items: Vec<ContentItem>) -> Result<(), DerivedError> {
        for item in items {
            self.add_item(item)?;
            if self.batch.bytes() >= BATCH_BYTES {
                self.store.commit_to_import(std::mem::take(&mut self.batch))?;
            }
        }
        Ok(())
    }

    /// Adds forks that keep their pages from the origin.
    ///
    /// # Errors
    /// There is no origin, or it does not have one of them with this size.
    pub fn share(&mut self, forks: &[(RelFork, u32)]) -> Result<(), DerivedError> {
        for &(fork, blocks) in forks {
            let missing = || DerivedError::Import(format!("{fork} is shared, but there is no origin"));
            self.origin.as_mut().ok_or_else(missing)?.share(fork, blocks)?;
            self.add(vec![ContentItem::RelationSize { fork, blocks }])?;
        }
        Ok(())
    }

    fn put(&mut self, key: &MetaKey, value: Bytes) {
        self.batch.put(
            Space::Meta,
            &key.to_bytes(),
            self.base.begin(),
            encode_value(&Some(value)),
        );
    }

    fn add_item(&mut self, item: ContentItem) -> Result<(), DerivedError> {
        match item {
            ContentItem::RelationSize { fork, blocks } => {
                self.put(&MetaKey::Size(fork), encode_size(blocks));
            }
            ContentItem::RelationPages {
                fork,
                first_block,
                pages,
            } => self.add_pages(&pages, first_block, |block| PageKey::Relation {
                rel: fork,
                block,
            })?,
            ContentItem::SlruPages {
                kind,
                first_page,
                pages,
            } => self.add_pages(&pages, first_page, |page| PageKey::Slru { kind, page })?,
            ContentItem::Database {
                database,
                version_file,
                relation_map,
            } => {
                self.put(&MetaKey::Database(database), version_file);
                if !relation_map.is_empty() {
                    self.put(&MetaKey::RelationMap(database), relation_map);
                }
            }
            ContentItem::Tablespace { spc, location } => {
                self.put(&MetaKey::Tablespace(spc), location);
            }
            ContentItem::PreparedTransaction {
                xid,
                start,
                end,
                state,
            } => self.put(
                &MetaKey::Prepared(xid),
                PreparedValue { start, end, state }.to_bytes(),
            ),
            ContentItem::ReplicationOrigin {
                origin,
                remote_lsn,
                local_lsn,
            } => {
                let value = OriginValue {
                    remote_lsn,
                    local_lsn,
                };
                self.put(&MetaKey::Origin(origin), value.to_bytes());
            }
            ContentItem::File { path, content } => self.put(&MetaKey::File(path), content),
            ContentItem::WalPrefix { lsn, wal } => self.add_wal_prefix(lsn, &wal)?,
            ContentItem::ControlFile(bytes) => {
                self.control = Some(
                    ControlFile::parse(&bytes).map_err(|error| DerivedError::Import(error.to_string()))?,
                );
                self.put(&MetaKey::Volume(VolumeItem::ControlFile), bytes);
            }
        }
        Ok(())
    }

    fn add_pages(
        &mut self,
        pages: &Bytes,
        first: u32,
        key: impl Fn(u32) -> PageKey,
    ) -> Result<(), DerivedError> {
        let (pages, rest) = pages.as_chunks::<BLOCK_SIZE>();
        if !rest.is_empty() {
            return Err(DerivedError::Import(format!(
                "{}: {} bytes after the last whole page",
                key(first),
                rest.len()
            )));
        }
        let share = self.base.share;
        for (number, page) in (first..)
            .zip(pages)
            .filter(|(number, _)| share.holds(&key(*number)))
        {
            let stored = StoredPage::from_page(Box::new(*page)).to_bytes();
            self.put_page(&key(number), stored);
        }
        Ok(())
    }

    fn put_page(&mut self, key: &PageKey, stored: Bytes) {
        self.batch
            .put(Space::Pages, &key.to_bytes(), self.base.begin(), stored);
    }

    fn add_wal_prefix(&mut self, lsn: Lsn, wal: &Bytes) -> Result<(), DerivedError> {
        let end = lsn + wal.len() as u64;
        if end > self.base.begin() {
            return Err(DerivedError::Import(format!(
                "the WAL extends to {end}, beyond the base at {}",
                self.base.begin()
            )));
        }
        let mut at = lsn;
        for piece in wal.chunks(WAL_PIECE_BYTES) {
            self.put(&MetaKey::WalPrefix(at), Bytes::copy_from_slice(piece));
            at = at + piece.len() as u64;
        }
        Ok(())
    }

    /// Syncs everything and makes this the complete store. Returns its directory.
    ///
    /// # Errors
    /// Something is missing, or the disk fails. The previous store, if there was one, then remains the complete one.
    pub fn finish(mut self) -> Result<PathBuf, DerivedError> {
        let Some(control) = self.control.take() else {
            return Err(DerivedError::Import("pg_control is missing".to_owned()));
        };
        let found = control.facts();
        if found != self.base.facts {
            return Err(DerivedError::Import(format!(
                "pg_control has {found:?}, expected {:?}",
                self.base.facts
            )));
        }
        let applied = Mark {
            lsn: self.base.begin(),
            last_record_start: control.last_checkpoint(),
            checkpoint: control.checkpoint_state(),
        };
        self.put(&MetaKey::Volume(VolumeItem::Base), self.base.to_bytes().into());
        self.put(&MetaKey::Volume(VolumeItem::Applied), applied.to_bytes());
        if let Some(origin) = self.origin {
            origin.hide_the_rest(self.base.begin(), &mut self.batch);
        }
        self.store.commit_to_import(self.batch)?;
        self.store.flush(Space::Pages)?;
        self.store.flush(Space::Meta)?;
        let directory = self.root.join(&self.name);
        drop(self.store);
        sync_directory(&directory)?;
        replace_current(&self.root, &self.name)?;
        Ok(directory)
    }
}

/// Makes the entries of a directory durable.
///
/// # Errors
/// The disk fails.
pub fn sync_directory(path: &Path) -> Result<(), DerivedError> {
    fs::File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(|error| io_error("syncing", path, &error))
}

/// Durably makes the store `name` the complete one.
///
/// # Errors
/// The disk fails.
pub fn replace_current(root: &Path, name: &str) -> Result<(), DerivedError> {
    let path = root.join(CURRENT);
    let new = root.join("CURRENT.new");
    let write = || -> io::Result<()> {
        let mut file = fs::File::create(&new)?;
        file.write_all(name.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)
    };
    write().map_err(|error| io_error("writing", &path, &error))?;
    sync_directory(root)
}
