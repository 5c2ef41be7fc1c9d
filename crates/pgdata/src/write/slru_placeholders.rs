//! Placeholders for the files of transaction state that only the volume has.
//!
//! A placeholder is a symbolic link under the file's name, and every `open` of it fails with `ENOTDIR`. So no program can read
//! zeros from it or write to it, and it stands for a file that the server has not changed since its attach. PostgreSQL lists and
//! removes it like any other file when it truncates the SLRU, so none is left when the numbers wrap around.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use types::SlruKind;

use super::clear::{read_directory, remove_tree};
use crate::durable_file::replace;
use crate::{Failure, Layout, PgdataError, Result, SLRU_PAGES_PER_FILE};

const TARGET: &str = "/dev/null/in the pg_quorum volume";

/// Returns the SLRU and the first page of the file with this path in PGDATA.
pub fn parse_path(path: &str) -> Option<(SlruKind, u32)> {
    let (directory, name) = path.rsplit_once('/')?;
    let kind = SlruKind::ALL
        .into_iter()
        .find(|kind| kind.directory() == directory)?;
    let number = u32::from_str_radix(name, 16).ok()?;
    Some((kind, number.checked_mul(SLRU_PAGES_PER_FILE)?))
}

pub(super) fn is_placeholder(entry: &fs::DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_symlink())
}

/// Returns the paths of all placeholders.
///
/// # Errors
/// If a directory cannot be read.
pub fn list(layout: &Layout) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for kind in SlruKind::ALL {
        let entries = read_directory(&layout.join(kind.directory()))?;
        paths.extend(
            entries
                .into_iter()
                .filter(is_placeholder)
                .map(|entry| entry.path()),
        );
    }
    Ok(paths)
}

/// Leaves placeholders for exactly the files with these numbers. Most are usually there from the last run.
///
/// # Errors
/// If a directory cannot be changed, or has one of the files.
pub fn set(layout: &Layout, files: &[(SlruKind, u32)]) -> Result<()> {
    let mut surplus: HashSet<_> = list(layout)?.into_iter().map(PathBuf::into_os_string).collect();
    let mut original: Option<PathBuf> = None;
    for (kind, number) in files {
        let (path, _) = layout.slru_file(*kind, number.saturating_mul(SLRU_PAGES_PER_FILE));
        if surplus.remove(path.as_os_str()) {
            continue;
        }
        // Another name is much cheaper than another inode, but an inode can have only so many.
        if let Some(original) = &original
            && fs::hard_link(original, &path).is_ok()
        {
            continue;
        }
        symlink(TARGET, &path).map_err(Failure::file("create link", &path))?;
        original = Some(path);
    }
    surplus.iter().try_for_each(|path| remove_tree(Path::new(path)))
}

/// Replaces a placeholder with its file. Does nothing if it is gone: another process has replaced it, and the server may have
/// written to the file since.
///
/// # Errors
/// If the file cannot be written.
pub fn fill(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = File::open(path.parent().unwrap_or(Path::new(".")))?;
    directory.lock()?;
    if !path.is_symlink() {
        return Ok(());
    }
    // These pages have no checksums or stamps. After a lost write, their transactions would count as aborted.
    replace(path, content, File::sync_data).map_err(|error| match error {
        PgdataError::Io { source, .. } => source,
        other => io::Error::other(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Builder, Files, Keep, OldFiles, TablespacePlace, clear, make_directories};
    use types::{ContentItem, VolumeId};

    fn directory_with(placeholders: std::ops::Range<u32>) -> (tempfile::TempDir, Layout) {
        let pgdata = tempfile::tempdir().unwrap();
        let layout = Layout::of_tests(pgdata.path());
        make_directories(&layout).unwrap();
        let files: Vec<_> = placeholders.map(|number| (SlruKind::Clog, number)).collect();
        set(&layout, &files).unwrap();
        (pgdata, layout)
    }

    #[test]
    fn a_late_fetch_undoes_neither_a_write_nor_a_truncation() {
        let (_pgdata, layout) = directory_with(1..3);
        let path = layout.join("pg_xact/0002");
        assert_eq!(
            File::create(&path).unwrap_err().kind(),
            io::ErrorKind::NotADirectory
        );
        fill(&path, b"fetched").unwrap();
        fs::write(&path, b"written").unwrap();
        fill(&path, b"fetched").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"written");
        fs::remove_file(&path).unwrap();
        fill(&path, b"fetched").unwrap();
        assert!(!path.exists());
        assert_eq!(list(&layout).unwrap(), [layout.join("pg_xact/0001")]);
    }

    #[test]
    fn an_image_replaces_the_files_and_placeholders_of_the_last_run() {
        for old_files in [1, 500] {
            let (_pgdata, layout) = directory_with(1..4);
            for number in 4..4 + old_files {
                fs::write(layout.join(format!("pg_xact/{number:04X}")), b"cut").unwrap();
            }
            clear(&layout, Keep::Pages, OldFiles::SetAside, VolumeId::random()).unwrap();
            let kind = SlruKind::Clog;
            let sent = ContentItem::SlruPages {
                kind,
                first_page: 64,
                pages: vec![1; 8192].into(),
            };
            Builder::new(&layout, TablespacePlace::InPlace, Files::OfACrash)
                .accept(sent)
                .unwrap();
            set(&layout, &[(kind, 3), (kind, 4)]).unwrap();
            let mut left = list(&layout).unwrap();
            left.sort();
            assert_eq!(
                left,
                ["pg_xact/0003", "pg_xact/0004"].map(|path| layout.join(path))
            );
            assert_eq!(fs::read(layout.join("pg_xact/0002")).unwrap(), [1; 8192]);
            assert_eq!(read_directory(&layout.join("pg_xact")).unwrap().len(), 3);
        }
    }
}
