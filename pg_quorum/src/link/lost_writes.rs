//! The check that the file systems have kept what was written to them, while the server runs.
//!
//! The processes that write the files of the local page cache never sync them. A stock server learns of a failed write
//! from `fsync` in its checkpoint, and PANICs, because the kernel has discarded the page. Here everything is written
//! out after each checkpoint, and no session waits for that: only a thread does, and a process that outlives the server
//! if the disk is slow. If a write was lost, or a file system was unmounted and mounted again under the running server,
//! the server restarts without its local pages.
//!
//! The same check follows a start after a crash. The pages that the crash has left are not read before it has passed.

use std::fs::File;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use pgdata::FileSystems;
use types::Lsn;
use wal::ControlFile;

use crate::attach::{self, Layout};
use crate::pg::{fork, presence_file, server, worker};

/// How often to check for a checkpoint that has ended, and for new tablespaces.
const EVERY: Duration = Duration::from_secs(1);
/// How long to wait before the first check, so that the syncs of the server's start do not queue behind it.
const FIRST_AFTER: Duration = Duration::from_millis(250);

/// The main thread's view of the checks.
#[derive(Debug)]
pub struct LostWrites {
    /// The problem that the thread has found, if any.
    found: &'static OnceLock<String>,
    /// Whether the check after a crash had not passed at the last look.
    was_write_out_due: bool,
}

impl LostWrites {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread could not be created.
    pub fn watch(layout: Layout) -> io::Result<LostWrites> {
        static FOUND: OnceLock<String> = OnceLock::new();
        let was_write_out_due = presence_file::table().is_write_out_due();
        worker::spawn_quiet_thread("file systems", move || match Watch::begin(layout) {
            Ok(watch) => {
                let _ = FOUND.set(watch.until_lost());
            }
            Err(error) if was_write_out_due => {
                let _ = FOUND.set(unchecked(&error));
            }
            Err(error) => {
                eprintln!("pg_quorum: could not begin to check the file systems for lost writes: {error}")
            }
        })?;
        Ok(LostWrites {
            found: &FOUND,
            was_write_out_due,
        })
    }

    /// Ends the server's processes if the local pages can no longer be trusted, and logs when the check after a crash has
    /// passed. Called on the main thread.
    pub fn look(&mut self) {
        if let Some(found) = self.found.get() {
            presence_file::table().distrust();
            pgrx::warning!(
                "pg_quorum: {found}; the server will restart and read its pages from the storage nodes"
            );
            server::crash();
        }
        if self.was_write_out_due && !presence_file::table().is_write_out_due() {
            self.was_write_out_due = false;
            pgrx::log!(
                "pg_quorum: the file systems have kept all writes; local pages from before the crash are in use again"
            );
        }
    }
}

/// Notes, when the server stops, which file systems hold the files now. The next start trusts the files if it finds
/// them there.
pub fn note_last_mounts(layout: &Layout) {
    match FileSystems::of(layout).and_then(|now| attach::renew_note(&now)) {
        Ok(true) => {}
        Ok(false) => presence_file::table().distrust(),
        Err(error) => pgrx::log!("pg_quorum: the next start will keep no local pages: {error}"),
    }
}

struct Watch {
    layout: Layout,
    /// Open since the server's start, so that it gets the error of each failed write, even if another process got it
    /// first.
    pgdata: File,
    /// The last checkpoint that has ended.
    checkpoint: Option<Lsn>,
}

impl Watch {
    fn begin(layout: Layout) -> io::Result<Watch> {
        Ok(Watch {
            pgdata: File::open(layout.join(""))?,
            checkpoint: last_checkpoint(&layout),
            layout,
        })
    }

    /// Waits until something is wrong, and returns what it is.
    fn until_lost(mut self) -> String {
        std::thread::sleep(FIRST_AFTER);
        loop {
            match self.look() {
                Ok(Some(lost)) => return lost,
                // A second attempt could pass only because the first has received the kernel's report.
                Err(error) if presence_file::table().is_write_out_due() => return unchecked(&error),
                Ok(None) | Err(_) => std::thread::sleep(EVERY),
            }
        }
    }

    fn look(&mut self) -> io::Result<Option<String>> {
        let now = FileSystems::of(&self.layout)?;
        if !attach::renew_note(&now)? {
            return Ok(Some(
                "a file system that holds local pages was unmounted and mounted again".to_owned(),
            ));
        }
        let table = presence_file::table();
        let checkpoint = last_checkpoint(&self.layout).or(self.checkpoint);
        if checkpoint == self.checkpoint && !table.is_write_out_due() {
            return Ok(None);
        }
        let mut directories = now.open(&self.layout)?;
        directories.push(self.pgdata.try_clone()?);
        // A check that the last run began may have received the failure instead.
        if !fork::sync_file_systems(&directories)? || !table.is_usable() {
            return Ok(Some("a file system has lost writes".to_owned()));
        }
        table.set_write_out_due(false);
        self.checkpoint = checkpoint;
        Ok(None)
    }
}

/// Describes a check after a crash that could not be completed.
fn unchecked(error: &io::Error) -> String {
    format!("could not check the file systems for lost writes: {error}")
}

fn last_checkpoint(layout: &Layout) -> Option<Lsn> {
    let bytes = std::fs::read(layout.join("global/pg_control")).ok()?;
    ControlFile::parse(&bytes)
        .ok()
        .map(|control| control.last_checkpoint())
}
