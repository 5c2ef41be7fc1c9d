//! The remains of uploads to a folder. The library writes `NAME#1`, links it to `NAME`, and never lists the former.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// The age at which a file is no longer being written. A mistake only fails that upload.
const ABANDONED_AFTER: Duration = Duration::from_hours(24);

/// Treats a file that another process has removed as success.
pub(super) fn unless_absent(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

pub(super) fn remove_remains(directory: &Path) -> io::Result<()> {
    fs::read_dir(directory)?.try_for_each(|entry| unless_absent(visit(&entry?)))
}

fn visit(entry: &fs::DirEntry) -> io::Result<()> {
    if entry.file_type()?.is_dir() {
        return remove_remains(&entry.path());
    }
    let name = entry.file_name();
    let is_staged = name
        .to_string_lossy()
        .rsplit_once('#')
        .is_some_and(|(_, number)| number.parse::<u32>().is_ok());
    if is_staged
        && entry
            .metadata()?
            .modified()?
            .elapsed()
            .is_ok_and(|age| age >= ABANDONED_AFTER)
    {
        fs::remove_file(entry.path())?;
    }
    Ok(())
}
