//! Makes a second store out of hard links. This is the only code that knows a tree's directory (lsm-tree 3.1.10).
//!
//! ```text
//! current      copied: it begins with the number of the manifest
//! v<number>    linked: the manifest, which lists the tables
//! tables/      linked: these files never change once a manifest lists them
//! ```

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use lsm_tree::{AbstractTree, AnyTree, Table};

use super::FjallStore;
use super::directory::{BLOBS, CURRENT, META, PAGES, mark_complete, sync};
use super::view::View;
use crate::derived::store::{PageStore, Space, StoreError};

/// How often to read a tree's manifest again because a merge has just replaced it.
const ATTEMPTS: usize = 100;

/// Creates the directory `to` with all that is committed, and returns a view of that. Commits wait for a flush, but not for the links.
pub fn make(store: &FjallStore, to: &Path) -> Result<View, StoreError> {
    let failed = |error| StoreError::Failed(format!("making {}: {error}", to.display()));
    let trees = &store.trees;
    fs::create_dir(to).map_err(failed)?;
    let no_commits = store.commits.write();
    trees.writer.lock().seal();
    store.flush(Space::Pages)?;
    store.flush(Space::Meta)?;
    // The view keeps the blob files, and the present and later manifests.
    let view = View::new(trees);
    let blobs = Vec::from_iter(trees.writer.lock().files.keys().copied());
    let pages = TreeFiles::of(trees.tree(Space::Pages)).map_err(failed)?;
    let meta = TreeFiles::of(trees.tree(Space::Meta)).map_err(failed)?;
    drop(no_commits);
    let link = || {
        link_all(
            blobs.into_iter().map(|file| trees.blobs.path(file)),
            &to.join(BLOBS),
        )?;
        pages.link(&to.join(PAGES))?;
        meta.link(&to.join(META))?;
        mark_complete(to)
    };
    link().map_err(failed)?;
    Ok(view)
}

/// The files that one manifest lists. The directory also has some that are obsolete or still being written.
pub struct TreeFiles {
    current: Vec<u8>,
    manifest: PathBuf,
    /// Their files stay as long as these values live.
    tables: Vec<Table>,
}

impl TreeFiles {
    pub fn of(tree: &AnyTree) -> io::Result<TreeFiles> {
        let directory = &tree.tree_config().path;
        for _ in 0..ATTEMPTS {
            let manifest = tree.current_version();
            let current = fs::read(directory.join(CURRENT))?;
            if current.starts_with(&manifest.id().to_le_bytes()) {
                return Ok(TreeFiles {
                    current,
                    manifest: directory.join(format!("v{}", manifest.id())),
                    tables: manifest.iter_tables().cloned().collect(),
                });
            }
        }
        Err(io::Error::other("the manifest on disk is not the one in use"))
    }

    pub fn link(self, to: &Path) -> io::Result<()> {
        link_all(
            self.tables.iter().map(|table| table.path.to_path_buf()),
            &to.join("tables"),
        )?;
        let mut current = fs::File::create_new(to.join(CURRENT))?;
        current.write_all(&self.current)?;
        current.sync_all()?;
        link_all([self.manifest], to)
    }
}

pub fn link_all(files: impl IntoIterator<Item = PathBuf>, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for file in files {
        fs::hard_link(&file, to.join(file.file_name().unwrap_or_default()))?;
    }
    sync(to)
}
