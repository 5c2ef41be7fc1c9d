//! Incremental writeback: syncs fjall's files in small pieces while it writes them.
//!
//! The engine syncs a file once, when it is complete (lsm-tree 3.1.10). The disk then gets many megabytes at once, and every append
//! to a log on that disk waits for all of them. With incremental writeback, an append waits for one piece at most.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};

/// A file is synced when it has grown by this much.
const PIECE_BYTES: u64 = 256 << 10;
/// How many entries are written between two looks at the files. With the largest images, that is one piece.
const ENTRIES_PER_LOOK: u64 = 32;

/// The writeback of one keyspace. Compactions use it as their filter, which the engine calls for each entry.
#[derive(Default)]
pub(super) struct Writeback {
    /// Unknown until the engine has opened the keyspace.
    directory: Arc<OnceLock<PathBuf>>,
    is_incremental: Arc<AtomicBool>,
}

impl Writeback {
    pub fn set_directory(&self, directory: &Path) {
        self.directory.get_or_init(|| directory.to_owned());
    }

    pub fn set_incremental(&self, is_incremental: bool) {
        self.is_incremental.store(is_incremental, Ordering::Relaxed);
    }

    pub fn is_incremental(&self) -> bool {
        self.is_incremental.load(Ordering::Relaxed)
    }

    /// Returns the state for one flush or compaction.
    pub fn begin(&self) -> Output {
        let files = |keyspace: &PathBuf| ["blobs", "tables"].map(|name| NewestFile::new(keyspace.join(name)));
        Output {
            files: self.directory.get().into_iter().flat_map(files).collect(),
            keyspace: Arc::clone(&self.directory),
            entries: 0,
            is_incremental: Arc::clone(&self.is_incremental),
        }
    }
}

impl Factory for Writeback {
    fn name(&self) -> &'static str {
        "incremental writeback"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.begin())
    }
}

/// The files that a flush or a compaction is writing.
pub(super) struct Output {
    files: Vec<NewestFile>,
    keyspace: Arc<OnceLock<PathBuf>>,
    entries: u64,
    is_incremental: Arc<AtomicBool>,
}

impl Output {
    /// Must be called for each entry, on the thread that writes it.
    pub fn on_entry(&mut self) {
        self.entries += 1;
        if self.entries.is_multiple_of(ENTRIES_PER_LOOK) && self.is_incremental.load(Ordering::Relaxed) {
            for file in &mut self.files {
                file.sync_piece();
            }
        }
    }
}

impl CompactionFilter for Output {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.on_entry();
        Ok(Verdict::Keep)
    }

    /// Called when a compaction has created all of its files, and before it writes the manifest. It cannot be failed from here.
    fn finish(self: Box<Self>) {
        if let Some(keyspace) = self.keyspace.get()
            && let Err(error) = sync_value_names(keyspace)
        {
            tracing::error!(%error, "could not sync the names of the files in {}", keyspace.display());
        }
    }
}

/// Makes the names of a keyspace's value files durable, which must happen before a manifest lists them. The engine syncs only
/// their content, and cannot open a store that lacks one (lsm-tree 3.1.10, `recover_blob_files`).
pub(super) fn sync_value_names(keyspace: &Path) -> io::Result<()> {
    match File::open(keyspace.join("blobs")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        directory => directory?.sync_all(),
    }
}

/// The file with the highest number in a directory. The engine numbers its files in the order of their creation.
///
/// Nothing depends on these syncs, so errors are ignored. The engine's own sync reports them too, because it has its own descriptor.
struct NewestFile {
    directory: PathBuf,
    /// `None` until the directory has been listed.
    next_number: Option<u64>,
    file: Option<File>,
    synced_bytes: u64,
}

impl NewestFile {
    fn new(directory: PathBuf) -> NewestFile {
        NewestFile {
            directory,
            next_number: None,
            file: None,
            synced_bytes: 0,
        }
    }

    /// Syncs the file if it has grown by a piece.
    fn sync_piece(&mut self) {
        let next = self
            .next_number
            .get_or_insert_with(|| highest_number(&self.directory));
        while let Ok(file) = File::open(self.directory.join(next.to_string())) {
            (self.file, self.synced_bytes) = (Some(file), 0);
            *next += 1;
        }
        if let Some(file) = &self.file
            && let Ok(metadata) = file.metadata()
            && metadata.len() >= self.synced_bytes + PIECE_BYTES
        {
            self.synced_bytes = metadata.len();
            let _ = file.sync_data();
        }
    }
}

fn highest_number(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    numbers.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_file_is_synced_whenever_it_has_grown_by_a_piece() {
        let keyspace = tempfile::tempdir().unwrap();
        let blobs = keyspace.path().join("blobs");
        fs::create_dir(&blobs).unwrap();
        let writeback = Writeback::default();
        writeback.set_directory(keyspace.path());
        let mut output = writeback.begin();
        let mut synced_after = |name, bytes| {
            File::create(blobs.join(name)).unwrap().set_len(bytes).unwrap();
            (0..ENTRIES_PER_LOOK).for_each(|_| output.on_entry());
            output.files[0].synced_bytes
        };
        assert_eq!(synced_after("9", 7 * PIECE_BYTES), 0);
        assert_eq!(synced_after("10", PIECE_BYTES), 0);
        writeback.set_incremental(true);
        assert_eq!(synced_after("10", PIECE_BYTES), PIECE_BYTES);
        assert_eq!(synced_after("10", 2 * PIECE_BYTES - 1), PIECE_BYTES);
        assert_eq!(synced_after("10", 2 * PIECE_BYTES), 2 * PIECE_BYTES);
        assert_eq!(synced_after("11", PIECE_BYTES), PIECE_BYTES);
    }
}
