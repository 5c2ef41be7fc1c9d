//! A file's content, read again when the file is changed or replaced.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

/// How long to wait before checking the file for changes again.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// A file that cannot be used.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
#[error("{}: {reason}", .path.display())]
pub struct FileError {
    pub path: PathBuf,
    pub reason: String,
}

pub(crate) struct Watched<T> {
    path: PathBuf,
    parse: fn(&str) -> Result<T, String>,
    current: Mutex<Current<T>>,
}

struct Current<T> {
    value: Result<Arc<T>, FileError>,
    /// The file's stamp at the last check, whether or not the file could be used.
    stamp: Option<(u64, SystemTime)>,
    looked_at: Instant,
}

impl<T> Watched<T> {
    /// Reads the file. [`Watched::get`] reports any error.
    pub fn new(path: PathBuf, parse: fn(&str) -> Result<T, String>) -> Watched<T> {
        // Taken before the content is read, so that the next check notices a change in between.
        let stamp = stamp(&path);
        let value = read(&path, parse);
        Watched {
            path,
            parse,
            current: Mutex::new(Current {
                value,
                stamp,
                looked_at: Instant::now(),
            }),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file's content, or its last usable content.
    ///
    /// # Errors
    /// The file has never been usable.
    pub fn get(&self) -> Result<Arc<T>, FileError> {
        let mut current = self.current.lock();
        if current.looked_at.elapsed() >= LOOK_INTERVAL {
            current.looked_at = Instant::now();
            let stamp = stamp(&self.path);
            if stamp != current.stamp {
                current.stamp = stamp;
                self.read_anew(&mut current);
            }
        }
        current.value.clone()
    }

    fn read_anew(&self, current: &mut Current<T>) {
        match read(&self.path, self.parse) {
            Ok(value) => {
                current.value = Ok(value);
                tracing::info!("reloaded {}", self.path.display());
            }
            Err(error) if current.value.is_ok() => {
                tracing::warn!(
                    "a file has changed but cannot be used, keeping its previous content: {error}"
                );
            }
            Err(error) => current.value = Err(error),
        }
    }
}

/// Returns a stamp that changes when the file is replaced or modified.
fn stamp(path: &Path) -> Option<(u64, SystemTime)> {
    let file = std::fs::metadata(path).ok()?;
    Some((file.ino(), file.modified().ok()?))
}

fn read<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<Arc<T>, FileError> {
    let text = input::read_text(path).map_err(|error| error.to_string());
    text.and_then(|text| parse(&text))
        .map(Arc::new)
        .map_err(|reason| FileError {
            path: path.to_owned(),
            reason,
        })
}
