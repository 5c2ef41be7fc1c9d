//! Makes a copy of a peer's snapshot share files with the other segments of its node.
//!
//! A donor's clones have their common files under the same paths. So a file that has arrived is compared with the file of that
//! path in each other store, and becomes a hard link to one that is equal. Sharing only saves space, so failures are ignored.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::ListedFile;
use super::receive::{INCOMING, STORE};
use crate::derived::content::import::{COPY_PREFIX, STORE_PREFIX};
use crate::derived::store::is_immutable;

/// How long to wait for another copy's comparison. After that, a file may stay unshared.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
const COMPARED_BYTES: usize = 256 << 10;

/// The other segments of a node, as one of them sees them. The default has none. Its functions block on disk I/O.
#[derive(Clone, Debug, Default)]
pub struct Siblings {
    /// The directory of the segment itself. The others are beside it.
    own: PathBuf,
    /// Held by the copy that is placing a file, so that the second of two equal files finds the first.
    turn: Arc<Mutex<()>>,
}

impl Siblings {
    /// Returns the view of the same node's segment in this directory.
    pub(crate) fn of(&self, segment: &Path) -> Siblings {
        Siblings {
            own: segment.to_owned(),
            turn: Arc::clone(&self.turn),
        }
    }

    /// Returns the directory of the segment itself.
    pub(crate) fn own_directory(&self) -> &Path {
        &self.own
    }

    pub(crate) fn are_any(&self) -> bool {
        self.segments().next().is_some()
    }

    fn segments(&self) -> impl Iterator<Item = PathBuf> {
        self.own
            .parent()
            .into_iter()
            .flat_map(entries)
            .filter(|segment| *segment != self.own)
    }

    /// Returns their stores. An unfinished copy is looked at before the names that it may get meanwhile are listed.
    fn stores(&self) -> impl Iterator<Item = PathBuf> {
        let is_store = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(STORE_PREFIX) || name.starts_with(COPY_PREFIX)
        };
        self.segments().flat_map(move |segment| {
            let root = segment.join("derived");
            let incoming = root.join(INCOMING).join(STORE);
            let complete = std::iter::once(root)
                .flat_map(|root| entries(&root))
                .filter(is_store);
            std::iter::once(incoming).chain(complete)
        })
    }

    /// Returns the total size of the files that certainly cannot be shared.
    pub(super) fn unshared_bytes(&self, files: &[ListedFile]) -> u64 {
        let stores: Vec<_> = self.stores().collect();
        let unshared = files
            .iter()
            .filter(|file| candidates(stores.iter(), file).next().is_none());
        unshared.map(|file| file.bytes).fold(0, u64::saturating_add)
    }

    /// Moves the synced file `received` to `target`, or an equal file's link in its place.
    pub(super) fn place(&self, listed: &ListedFile, received: &Path, target: &Path) -> io::Result<()> {
        let _turn = self.are_any().then(|| self.turn.try_lock_for(TURN_TIMEOUT));
        let link = received.with_extension("link");
        for candidate in candidates(self.stores(), listed) {
            // The link is compared, because the candidate's name may come to mean another file.
            if fs::hard_link(candidate, &link).is_ok()
                && is_equal_and_synced(&link, received).unwrap_or(false)
            {
                fs::rename(link, target)?;
                return fs::remove_file(received);
            }
            let _ = fs::remove_file(&link);
        }
        fs::rename(received, target)
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

/// Returns the different files that have the path and the size of `listed`.
fn candidates(
    stores: impl Iterator<Item = impl AsRef<Path>>,
    listed: &ListedFile,
) -> impl Iterator<Item = PathBuf> {
    let mut inodes = BTreeSet::new();
    let stores = stores.take_while(|_| is_immutable(Path::new(&listed.path)));
    stores.filter_map(move |store| {
        let path = store.as_ref().join(&listed.path);
        let file = path.metadata().ok()?;
        (file.len() == listed.bytes && inodes.insert(file.ino())).then_some(path)
    })
}

fn is_equal_and_synced(candidate: &Path, received: &Path) -> io::Result<bool> {
    let files = [File::open(candidate)?, File::open(received)?];
    let mut pieces = [(); 2].map(|()| Vec::with_capacity(COMPARED_BYTES));
    loop {
        for (file, piece) in files.iter().zip(&mut pieces) {
            piece.clear();
            file.take(COMPARED_BYTES as u64).read_to_end(piece)?;
        }
        if pieces[0] != pieces[1] {
            return Ok(false);
        }
        if pieces[0].is_empty() {
            return files[0].sync_all().map(|()| true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_files_that_never_change_are_shared() {
        for (path, content, links) in [
            ("blobs/1", "same", 2),
            ("blobs/1", "sane", 1),
            ("current", "same", 1),
        ] {
            let node = tempfile::tempdir().unwrap();
            let (own, other) = (node.path().join("own"), node.path().join("other/derived/store-1"));
            fs::create_dir(&own).unwrap();
            fs::create_dir_all(other.join("blobs")).unwrap();
            fs::write(other.join(path), content).unwrap();
            let (received, target) = (own.join("part"), own.join("target"));
            fs::write(&received, "same").unwrap();
            let listed = ListedFile {
                path: path.to_owned(),
                bytes: 4,
            };
            Siblings::default()
                .of(&own)
                .place(&listed, &received, &target)
                .unwrap();
            assert_eq!(fs::read(&target).unwrap(), b"same");
            assert_eq!(target.metadata().unwrap().nlink(), links);
            assert_eq!(entries(&own), [target]);
        }
    }
}
