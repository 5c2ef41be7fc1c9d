//! The check that the file systems have kept what was written to them, while the server runs.
//!
//! The processes that write the files of the local page cache never sync them. A stock server learns of a failed write
//! from `fsync` in its checkpoint, and PANICs, because the kernel has discarded the page. Here everything is written
//! out after each checkpoint, and no session waits for that: only a thread does, and a process that outlives the server
//! if the disk is slow. If a write was lost, that process was killed, or a file system was unmounted and mounted again under
//! the running server, the server restarts without its local pages.
//!
//! The same check follows a start after a crash. The pages that the crash has left are not read before it has passed.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use pgdata::FileSystems;
use types::Lsn;
use wal::ControlFile;
use walkdir::WalkDir;

use crate::attach::{self, Layout};
use crate::local::presence_file;
use crate::local::write_out::{self, WriteOut};
use crate::os::child::ChildEnd;
use crate::os::thread::spawn_quiet_thread;
use crate::pg::server;

/// How often to check for a checkpoint that has ended, and for new tablespaces.
const EVERY: Duration = Duration::from_secs(1);
/// How long to wait before the first check, so that the syncs of the server's start do not queue behind it.
const FIRST_AFTER: Duration = Duration::from_millis(250);
/// How much of a file is on its way to the disk at a time, before the check after a crash.
const PIECE_BYTES: u32 = 1 << 20;
/// For how long at most. No kept page is read meanwhile, and the new run adds dirty pages of its own.
const PIECES_FOR: Duration = Duration::from_secs(10);

/// What the thread tells the main thread, which alone may call PostgreSQL's functions.
#[derive(Debug)]
enum Finding {
    KeptPagesAreGood,
    KeptPagesAreVoid,
    /// No local page can be trusted, for this reason.
    Problem(String),
}

/// The main thread's view of the checks.
#[derive(Debug)]
pub struct LostWrites {
    findings: Receiver<Finding>,
}

impl LostWrites {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread could not be created.
    pub fn watch(layout: Layout) -> io::Result<LostWrites> {
        let (sender, findings) = mpsc::channel();
        spawn_quiet_thread("file systems", move || match Watch::begin(layout) {
            Ok(watch) => watch.run(&sender),
            Err(error) if presence_file::table().is_write_out_due() => {
                let _ = sender.send(unchecked(error));
            }
            Err(error) => {
                eprintln!("pg_quorum: could not begin to check the file systems for lost writes: {error}")
            }
        })?;
        Ok(LostWrites { findings })
    }

    /// Ends the server's processes if the local pages can no longer be trusted, and logs the result of the check after a
    /// crash. Called on the main thread.
    pub fn look(&self) {
        for finding in self.findings.try_iter() {
            match finding {
                Finding::KeptPagesAreGood => pgrx::log!(
                    "pg_quorum: the file systems have kept all writes; local pages from before the crash are in use again"
                ),
                Finding::KeptPagesAreVoid => pgrx::log!("pg_quorum: {}", write_out::KILLED_MESSAGE),
                Finding::Problem(problem) => {
                    presence_file::table().distrust();
                    pgrx::warning!(
                        "pg_quorum: {problem}; the server will restart and read its pages from the storage nodes"
                    );
                    server::crash();
                }
            }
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

    /// Sends findings, up to the first problem.
    fn run(mut self, findings: &Sender<Finding>) {
        std::thread::sleep(FIRST_AFTER);
        if presence_file::table().is_write_out_due()
            && let Err(errno) = write_back_in_pieces(&self.layout)
        {
            let _ = findings.send(Finding::Problem(write_out::failure_message(Some(errno))));
            return;
        }
        loop {
            let finding = self.look().unwrap_or_else(|error| {
                let is_due = presence_file::table().is_write_out_due();
                is_due.then(|| unchecked(error))
            });
            if let Some(finding) = finding {
                let is_last = matches!(finding, Finding::Problem(_));
                if findings.send(finding).is_err() || is_last {
                    return;
                }
            }
            std::thread::sleep(EVERY);
        }
    }

    fn look(&mut self) -> io::Result<Option<Finding>> {
        let problem = |text: &str| Ok(Some(Finding::Problem(text.to_owned())));
        let now = FileSystems::of(&self.layout)?;
        if !attach::renew_note(&now)? {
            return problem("a file system that holds local pages was unmounted and mounted again");
        }
        let table = presence_file::table();
        let checkpoint = last_checkpoint(&self.layout).or(self.checkpoint);
        if checkpoint == self.checkpoint && !table.is_write_out_due() {
            return Ok(None);
        }
        let mut directories = now.open(&self.layout)?;
        directories.push(self.pgdata.try_clone()?);
        let finding = match write_out::write_out_in_child(&directories)? {
            Ok(WriteOut::Passed) => table.is_write_out_due().then_some(Finding::KeptPagesAreGood),
            Ok(WriteOut::PassedAfterKill) => Some(Finding::KeptPagesAreVoid),
            Ok(WriteOut::Failed { errno }) => return problem(&write_out::failure_message(errno)),
            Err(ChildEnd::Signaled(signal)) => {
                let reason = format!("the process was terminated by signal {signal}");
                return Ok(Some(unchecked(reason)));
            }
            Err(_) => return Ok(Some(unchecked("the process ended without a result"))),
        };
        table.set_write_out_due(false);
        self.checkpoint = checkpoint;
        Ok(finding)
    }
}

/// Sends the large files that a crash has left to the disk. The check would queue all of their dirty pages at once, and the first
/// sessions' reads would wait behind them. Files that cannot be opened are left to the check. Fails with the `errno` of a lost write.
fn write_back_in_pieces(layout: &Layout) -> Result<(), i32> {
    let began = Instant::now();
    let has_time = || began.elapsed() < PIECES_FOR;
    let links = pgdata::read_directory(&layout.join("pg_tblspc")).unwrap_or_default();
    let tablespaces = links
        .iter()
        .map(|link| link.path().join(layout.version_directory()));
    // The old WAL comes last, because it is being removed.
    let directories = tablespaces.chain(["base", pgdata::OWN_DIRECTORY].map(|name| layout.join(name)));
    for entry in directories
        .flat_map(WalkDir::new)
        .flatten()
        .take_while(|_| has_time())
    {
        if let Ok(metadata) = entry.metadata()
            && metadata.is_file()
            && metadata.len() > PIECE_BYTES.into()
            && let Ok(file) = File::open(entry.path())
        {
            let offsets = (0..metadata.len()).step_by(PIECE_BYTES as usize);
            for offset in offsets.take_while(|_| has_time()) {
                write_out::write_back(&file, offset, PIECE_BYTES)?;
            }
        }
    }
    Ok(())
}

/// Describes a check that could not be completed.
fn unchecked(reason: impl Display) -> Finding {
    Finding::Problem(format!(
        "could not check the file systems for lost writes: {reason}"
    ))
}

fn last_checkpoint(layout: &Layout) -> Option<Lsn> {
    let bytes = std::fs::read(layout.join("global/pg_control")).ok()?;
    ControlFile::parse(&bytes)
        .ok()
        .map(|control| control.last_checkpoint())
}
