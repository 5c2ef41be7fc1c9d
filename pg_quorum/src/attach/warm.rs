//! Warm start: most or all of the local files that the last run has left are good for the next start.
//!
//! The files were never synced. So each file system that holds them must have stayed mounted and must not have lost a
//! write, and no other compute may have held the volume. A note beside the presence table says on which mounts, and up
//! to which epoch, the files, the table and `pg_control` are as one server has left them. The note is passed on to each
//! epoch that this directory takes. It is absent from the moment when an attach begins to change the directory until
//! the attach has ended, because an interrupted attach leaves a mixture, of which nothing is kept.
//!
//! Before a page is trusted, everything is written out, as a stock server does before its crash recovery
//! (`recovery_init_sync_method = syncfs`, `SyncDataDirectory`, fd.c 15.18). The kernel then reports a failed write if
//! it has not reported it to any process yet. After a clean stop, the attach waits for that, because unlogged tables exist
//! only here. After a crash, the link worker does it (`link::watching::lost_writes`), and pages come from storage meanwhile. If the
//! write-out before it was killed, no page stays, except those of a clean stop that exist nowhere else (`local::write_out`).
//! A clean stop may do the attach's part in advance, and record that in the note ([`write_out_at_stop`]).
//!
//! After a clean stop, everything is good if the server's last record is durable and is still the last one in the log:
//! every page was written by a server whose records are all durable, and no hint bit reflects a commit that was cut.
//!
//! After a crash, the chunks that were not written after the cut are kept. When their pages are read, a segment is
//! asked which of them the log has changed since the last checkpoint (`crate::cache`, module `kept`, has the proof).
//!
//! Without the note, only the unlogged tables of a clean stop are kept, which were synced (`clean_stop`).
//!
//! A replica's note has no epoch, and serves only its takeover (`replica_pages`).
//!
//! A cluster that has just been imported is good, too: it was stopped cleanly, and the volume was made from its files.

use std::collections::HashMap;
use std::fs::File;
use std::sync::Mutex;

use pgdata::{Built, Failure, FileSystems, Layout, Result, UnloggedFiles};
use serde::{Deserialize, Serialize};
use types::{ForkNumber, RelFork};
use wal::ClusterState;

use super::report::Reporter;
use crate::cache::{ChunkKey, Crash, Kept};
use crate::local::presence_file;
use crate::local::write_out::{self, WriteOut};
use crate::os::{clock, kernel};

/// Held while the note of a running server is changed.
static CHANGES: Mutex<()> = Mutex::new(());

/// A description of the files that one server has left, or is about to leave.
#[derive(Debug, Serialize, Deserialize)]
struct Note {
    /// The number of the server's epoch. `None` for a replica.
    epoch: Option<u64>,
    file_systems: FileSystems,
    /// Whether a write-out has passed after the last write of a clean stop. An attach replaces the note before it writes a page.
    #[serde(default)]
    is_written_out: bool,
    /// Whether the attach has left files of transaction state in the volume.
    #[serde(skip)]
    has_placeholders: bool,
}

/// Makes a note unreadable for release 0.1.0, which would otherwise keep placeholders that it cannot fill.
const PLACEHOLDERS_PREFIX: &str = "with placeholders: ";

impl Note {
    fn save(&self) -> std::io::Result<()> {
        forget_whole();
        let prefix = if self.has_placeholders {
            PLACEHOLDERS_PREFIX
        } else {
            ""
        };
        presence_file::set_note(&format!("{prefix}{}", serde_json::to_string(self)?))
    }
}

/// Notes that from now on the files are what the presence table says, as long as their file systems stay mounted and
/// only the holder of epoch `number` writes to the volume. Without the note, because the file systems could not be
/// determined, the next start keeps no pages.
pub fn note_whole(layout: &Layout, number: u64, reporter: &Reporter) {
    if let Err(error) = write_note(layout, Some(number)) {
        reporter.log(format!("the next start will keep no local pages: {error}"));
    }
}

/// Like [`note_whole`], for a replica.
pub fn note_replica(layout: &Layout, reporter: &Reporter) {
    if let Err(error) = write_note(layout, None) {
        reporter.log(format!("a takeover will not keep the local page cache: {error}"));
    }
}

/// Whether the files and the presence table are a replica's, and their file systems have stayed mounted since its attach.
///
/// Nothing is written out, because a failover must not wait for that. The server has not stopped, and goes on finding lost
/// writes as every running server does: by stamps, and after its next checkpoint (`link::watching::lost_writes`).
pub fn is_replica_whole(layout: &Layout) -> bool {
    let note = read_note().filter(|note| note.epoch.is_none() && presence_file::table().is_usable());
    note.is_some_and(|note| FileSystems::of(layout).is_ok_and(|now| now.are_those_of(&note.file_systems)))
}

/// Whether the files are a writer's, and no write to them is known to be lost.
pub fn is_writer_whole(layout: &Layout) -> bool {
    let note = read_note().filter(|note| note.epoch.is_some() && presence_file::table().is_usable());
    note.is_some_and(|note| FileSystems::of(layout).is_ok_and(|now| now.agree_with(&note.file_systems)))
}

fn write_note(layout: &Layout, number: Option<u64>) -> std::io::Result<()> {
    forget_whole();
    let note = Note {
        epoch: number,
        is_written_out: false,
        file_systems: FileSystems::of(layout)?,
        has_placeholders: !pgdata::slru_placeholders::list(layout).is_ok_and(|found| found.is_empty()),
    };
    note.save()
}

/// Updates the note while the server runs and when it stops, to include tablespaces that have been added since. `now`
/// is how the file systems are mounted now. Returns false if one of them was mounted again and may have lost pages.
///
/// # Errors
/// The note is too long. There is no note then.
pub fn renew_note(now: &FileSystems) -> std::io::Result<bool> {
    let _guard = CHANGES.lock();
    let Some(note) = read_note() else {
        return Ok(true);
    };
    if !now.agree_with(&note.file_systems) {
        return Ok(false);
    }
    if *now != note.file_systems {
        let file_systems = now.clone();
        Note { file_systems, ..note }.save()?;
    }
    Ok(true)
}

/// Passes the note on to a later epoch, under which the server continues with its own log.
///
/// # Errors
/// As for [`renew_note`].
pub fn pass_on_note(number: u64) -> std::io::Result<()> {
    let _guard = CHANGES.lock();
    let Some(note) = read_note() else {
        return Ok(());
    };
    let epoch = Some(number);
    Note { epoch, ..note }.save()
}

fn read_note() -> Option<Note> {
    let text = presence_file::note()?;
    Some(Note {
        has_placeholders: text.starts_with(PLACEHOLDERS_PREFIX),
        ..serde_json::from_str(text.trim_start_matches(PLACEHOLDERS_PREFIX)).ok()?
    })
}

/// Removes the note, because the files are about to become a mixture.
pub fn forget_whole() {
    presence_file::set_note("").expect("an empty note fits");
}

/// Returns the epoch whose server has left the files and the presence table whole, however that server ended. `None`:
/// none of them can be trusted. `state` is that of the local `pg_control`. Unless it is a clean stop, the write-out is only
/// marked as due.
pub fn whole_since(layout: &Layout, state: ClusterState, reporter: &Reporter) -> Option<u64> {
    check_files(layout, state, None, &|text| reporter.log(text))
}

/// Checks the files of a clean stop as the next attach would, which then need not wait for the disk. `pgdata` is synced, too.
///
/// # Errors
/// As for [`renew_note`].
pub fn write_out_at_stop(layout: &Layout, pgdata: Option<File>, log: &dyn Fn(&str)) -> std::io::Result<()> {
    match check_files(layout, ClusterState::ShutDown, pgdata, log).and_then(|_| read_note()) {
        Some(note) => Note {
            is_written_out: true,
            ..note
        }
        .save(),
        None => Ok(()),
    }
}

fn check_files(
    layout: &Layout,
    state: ClusterState,
    pgdata: Option<File>,
    log: &dyn Fn(&str),
) -> Option<u64> {
    let table = presence_file::table();
    let note = read_note().filter(|_| table.is_usable() && kernel::reports_lost_writes())?;
    let epoch = note.epoch?;
    let has_crashed = state != ClusterState::ShutDown;
    let mut lost_with = None;
    let outcome = FileSystems::of(layout).and_then(|now| {
        let stayed = now.are_those_of(&note.file_systems);
        if stayed && !has_crashed && !note.is_written_out {
            let mut directories = now.open(layout)?;
            directories.extend(pgdata);
            let result = write_out::run(&directories, || void_logged_pages(layout, log))?;
            if let WriteOut::Failed { errno } = result {
                lost_with = errno;
            }
        }
        Ok(stayed)
    });
    let problem = match outcome {
        Ok(true) if table.is_usable() => {
            table.set_write_out_due(has_crashed);
            return Some(epoch);
        }
        Ok(true) => {
            if let Err(failure) = UnloggedFiles::forget(layout) {
                log(&failure.message);
            }
            write_out::failure_message(lost_with)
        }
        Ok(false) => "it is not certain that their file systems have stayed mounted".to_owned(),
        Err(error) => format!("a file system may have lost some of them: {error}"),
    };
    log(&format!("local pages are not kept: {problem}"));
    forget_whole();
    None
}

/// Gives up the pages that a clean stop has left, except those that exist nowhere else.
fn void_logged_pages(layout: &Layout, log: &dyn Fn(&str)) {
    let chunks = presence_file::table().coldest_first(clock::tick());
    for chunk in chunks.filter(|chunk| !may_be_unlogged(layout, chunk.key.fork)) {
        chunk.void_at_start();
    }
    log(write_out::KILLED_MESSAGE);
}

/// Whether the fork may be an unlogged relation's, whose pages exist nowhere else.
pub fn may_be_unlogged(layout: &Layout, fork: RelFork) -> bool {
    let init = RelFork {
        fork: ForkNumber::Init,
        ..fork
    };
    layout.relation_file(init, 0).try_exists().unwrap_or(true)
}

/// Keeps the pages that the crash has left, of the forks that the volume has. The files already have the volume's
/// lengths.
pub fn keep_after_crash(built: &Built, crash: Crash) -> Result<Kept> {
    let found = built.paged_forks.iter().zip(&built.found_blocks);
    let blocks: HashMap<RelFork, u32> = found.map(|((fork, _), found)| (*fork, *found)).collect();
    presence_file::table()
        .keep_after_crash(crash, |fork| blocks.get(&fork).copied())
        .map_err(|full| Failure::new(full.to_string()))
}

/// Marks every block of an imported cluster as present.
pub fn mark_imported(layout: &Layout) -> Result<()> {
    let table = presence_file::table();
    pgdata::for_each_fork(layout, |fork, blocks| {
        let mut block = 0;
        while block < blocks {
            let chunk = ChunkKey::of(fork, block);
            let held = table.hold(chunk).map_err(|full| Failure::new(full.to_string()))?;
            let end = chunk.end_block().min(blocks);
            (block..end).for_each(|block| held.set_present(block));
            block = end;
        }
        Ok(())
    })
}
