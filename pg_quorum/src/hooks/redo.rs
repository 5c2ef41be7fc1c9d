//! Redo on a replica: the functions by which the startup process replays records (`rm_redo` in `RmgrTable`, rmgr.c 15.18).
//!
//! Storage replays every record as well. So a replica passes over a record if none of its pages is in shared buffers:
//! whoever needs one of these pages later reads it from storage ([`crate::shared::Replay`] has the protocol). If only some of
//! its pages are there, and the record allows it, these are changed by the code that the storage nodes use. Everything else
//! is replayed by PostgreSQL itself, which gets the missing pages from storage. In each case, the copies of the record's pages
//! in the local files become outdated ([`replica_files`]).
//!
//! The directory's files are as of the position A at which the replica has attached, but redo begins at a checkpoint before
//! it, to learn which transactions are running. Up to A, storage returns pages as of A, so all changes of pages are passed
//! over.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgrx::PgSqlErrorCode;
use pgrx::pg_guard;
use pgrx::pg_sys::{self, XLogReaderState};
use smallvec::SmallVec;
use types::{ForkNumber, Lsn, PageKey, RelFork};
use wal::{
    Effects, MetaChange, PageEffect, Record, RedoContext, Rmgr, WalError, conflict_horizon,
    has_independent_pages,
};

use super::{databases, masks};
use crate::link::log_check::{self, Fingerprint};
use crate::local::presence_file::table;
use crate::local::{cache_files, md_files};
use crate::os::patch::Patch;
use crate::pg::process::worker;
use crate::pg::xlog::redo;
use crate::pg::{report, server, version};
use crate::reads::replica_files;
use crate::shared::{self, PageId, SharedState};

type Redo = unsafe extern "C-unwind" fn(*mut XLogReaderState);

/// The original functions, by resource manager.
static ORIGINALS: OnceLock<[Option<Redo>; Rmgr::ALL.len()]> = OnceLock::new();

/// Returns the patches for PostgreSQL's own resource managers. Called in `_PG_init`.
pub fn find() -> Vec<Patch> {
    // SAFETY: an array of 256 entries, declared without its length. It is filled when the server starts.
    let table = unsafe {
        let entries = (&raw const pg_sys::RmgrTable).cast::<pg_sys::RmgrData>();
        std::slice::from_raw_parts(entries, Rmgr::ALL.len())
    };
    let mut originals = [None; Rmgr::ALL.len()];
    let mut patches = Vec::new();
    for (entry, original) in table.iter().zip(&mut originals) {
        *original = entry.rm_redo;
        patches.extend(entry.rm_redo.map(|function| Patch {
            slot: &raw const entry.rm_redo as usize,
            expected: function as usize,
            replacement: replay as Redo as usize,
        }));
    }
    let _ = ORIGINALS.set(originals);
    patches.extend(masks::find(table));
    patches
}

/// Has no pgrx guard, and holds nothing that needs dropping: an ERROR of PostgreSQL's redo passes through this frame
/// unchanged, and ends the startup process.
unsafe extern "C-unwind" fn replay(reader: *mut XLogReaderState) {
    // SAFETY: PostgreSQL passes a reader with a decoded record.
    unsafe {
        if !begin(reader)
            && let Some(original) = original(reader)
        {
            original(reader);
        }
        finish(reader);
    }
}

/// # Safety
/// `reader` must have a decoded record.
unsafe fn original(reader: *mut XLogReaderState) -> Option<Redo> {
    // SAFETY: guaranteed by the caller.
    let id = unsafe { (*(*reader).record).header.xl_rmid };
    ORIGINALS.get()?.get(usize::from(id)).copied().flatten()
}

/// Decides what to do with a record. Returns true if nothing is left to do.
///
/// # Safety
/// `reader` must have a decoded record.
#[pg_guard]
unsafe extern "C-unwind" fn begin(reader: *mut XLogReaderState) -> bool {
    let shared = shared::state();
    if !shared.is_replica() {
        return false;
    }
    wait_for_link(shared);
    // SAFETY: guaranteed by the caller.
    unsafe {
        let fingerprint = Fingerprint {
            start: Lsn((*reader).ReadRecPtr),
            end: Lsn((*reader).EndRecPtr),
            crc: (*(*reader).record).header.xl_crc,
        };
        log_check::check_record(shared, fingerprint, || redo::commit_age(reader).is_some());
    }
    // SAFETY: guaranteed by the caller.
    let Some(record) = (unsafe { redo::record(reader) }) else {
        return false;
    };
    if record.end <= shared.read_floor() {
        // SAFETY: guaranteed by the caller.
        unsafe { redo::skip_consistency_check(reader) };
    }
    if record.rmgr == Rmgr::Xlog && u32::from(record.kind()) == pg_sys::XLOG_CHECKPOINT_SHUTDOWN {
        shared.replay.note_shutdown_checkpoint(record.end);
    }
    let is_done = match record.rmgr {
        Rmgr::Tablespace | Rmgr::Database => begin_directory(shared, &record),
        _ => begin_pages(shared, &record),
    };
    is_done.unwrap_or_else(|error| cannot_replay(&error))
}

/// After a crash restart, the postmaster would start no worker until the standby opens (`maybe_start_bgworkers`, postmaster.c 18.6).
/// But redo may need a page before that, such as the visibility map of a truncated table.
fn wait_for_link(shared: &SharedState) {
    while shared.link_pid.load(Ordering::Relaxed) == 0 && !server::is_stopping() {
        worker::request_start();
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn cannot_replay(error: &dyn std::fmt::Display) -> ! {
    report::fatal(
        PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
        format!("pg_quorum cannot replay the log: {error}"),
        |report| report,
    )
}

/// Creates tablespaces in private directories, because the writer's locations may be in use on this machine. Copies a
/// database with its holes.
fn begin_directory(shared: &SharedState, record: &Record<'_>) -> Result<bool, WalError> {
    databases::set_changing_files(true);
    let mut effects = Effects::default();
    effects.read(record, &RedoContext::default())?;
    match effects.meta.first() {
        Some(MetaChange::TablespaceCreated { spc, location }) => {
            if let Err(failure) = cache_files::make_private_tablespace(*spc, location.clone()) {
                report::fatal(
                    PgSqlErrorCode::ERRCODE_IO_ERROR,
                    format!("could not create tablespace {spc}: {failure}"),
                    |report| report,
                );
            }
            Ok(true)
        }
        // The files are there as they were at the position of the attach.
        Some(MetaChange::DatabaseCopied { .. }) if record.end <= shared.read_floor() => Ok(true),
        Some(MetaChange::DatabaseCopied { from, .. }) => {
            // Copies of cached pages would take disk space that the cache does not know of.
            cache_files::drop_cached_database(from.db);
            databases::set_copying(true);
            Ok(false)
        }
        _ => Ok(false),
    }
}

/// The pages that a record changes, without those of free space maps: a replica has none.
type Pages = SmallVec<[(RelFork, PageEffect); 4]>;

fn begin_pages(shared: &SharedState, record: &Record<'_>) -> Result<bool, WalError> {
    let mut effects = Effects::default();
    let changes_only_pages = match record.rmgr {
        // Images of pages.
        Rmgr::Xlog if !record.blocks.is_empty() => {
            effects.read(record, &RedoContext::default())?;
            true
        }
        _ => effects.read_pages_only(record)?,
    };
    if !changes_only_pages || effects.pages.is_empty() {
        return Ok(false);
    }
    let pages: Pages = effects.pages.iter().filter_map(on_replica).collect();
    // Init forks are complete files, which PostgreSQL copies.
    if pages.iter().any(|(fork, _)| fork.fork == ForkNumber::Init) {
        return Ok(false);
    }
    let is_before_attach = record.end <= shared.read_floor();
    if let Some(horizon) = conflict_horizon(record)?
        && let Some((fork, _)) = pages.first()
    {
        redo::resolve_conflict(horizon, wal::is_catalog_conflict(record)?, fork.rel);
    }
    shared.replay.begin_decision();
    for (fork, page) in &pages {
        replica_files::mark_outdated(*fork, block(page));
    }
    let is_cached = |(fork, page): &&(RelFork, PageEffect)| redo::is_in_buffers(*fork, block(page));
    let cached: Pages = match is_before_attach {
        true => Pages::new(),
        false => pages.iter().filter(is_cached).copied().collect(),
    };
    let is_in_part = cached.len() < pages.len() && has_independent_pages(record);
    let ids = pages.iter().map(|(fork, page)| PageId::new(*fork, block(page)));
    if !(cached.is_empty() || is_in_part) {
        shared.replay.replay(record.end, ids);
        shared::add(&shared.counters.records_replayed, 1);
        return Ok(false);
    }
    let undecided = EndDecisionOnError(shared, record.end);
    for (fork, page) in pages.iter().filter(|(_, page)| page.extends) {
        redo::extend_to(*fork, block(page), md_files::lengthen);
    }
    drop(undecided);
    shared.replay.pass_over(record.end, ids);
    for (fork, page) in &cached {
        redo::apply_to_buffer(record, *fork, block(page)).unwrap_or_else(|error| cannot_replay(&error));
    }
    version::send_invalidations(record);
    let counter = match cached.is_empty() {
        true => &shared.counters.records_passed_over,
        false => &shared.counters.records_replayed_in_part,
    };
    shared::add(counter, 1);
    Ok(true)
}

/// Ends the decision for a record that has changed nothing, because an error is ending the startup process. Other processes
/// wait for the decision, and would keep a stop from ending.
struct EndDecisionOnError<'a>(&'a SharedState, Lsn);

impl Drop for EndDecisionOnError<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.replay.pass_over(self.1, std::iter::empty());
        }
    }
}

fn on_replica(page: &PageEffect) -> Option<(RelFork, PageEffect)> {
    match page.key {
        PageKey::Relation { rel, .. } if rel.fork != ForkNumber::FreeSpaceMap => Some((rel, *page)),
        _ => None,
    }
}

fn block(page: &PageEffect) -> u32 {
    match page.key {
        PageKey::Relation { block, .. } => block,
        PageKey::Slru { page, .. } => page,
    }
}

/// Publishes that the record has been replayed or passed over.
///
/// # Safety
/// `reader` must have a decoded record.
#[pg_guard]
unsafe extern "C-unwind" fn finish(reader: *mut XLogReaderState) {
    let shared = shared::state();
    if !shared.is_replica() {
        return;
    }
    databases::set_copying(false);
    // SAFETY: guaranteed by the caller.
    let (end, rmgr) = unsafe { (Lsn((*reader).EndRecPtr), (*(*reader).record).header.xl_rmid) };
    let changes_relations = [Rmgr::Storage as u8, Rmgr::Database as u8].contains(&rmgr);
    if end <= shared.read_floor()
        // SAFETY: guaranteed by the caller.
        && let Some(record) = unsafe { redo::record(reader) }
    {
        finish_before_attach(shared, &record);
    }
    if rmgr == Rmgr::Database as u8
        // SAFETY: guaranteed by the caller.
        && let Some(record) = unsafe { redo::record(reader) }
    {
        forget_removed_databases(&record);
    }
    shared.replay.finish(end, changes_relations);
    shared.publish_vdl(end);
    databases::set_changing_files(false);
    if end > shared.read_floor()
        // SAFETY: guaranteed by the caller.
        && let Some(age) = unsafe { redo::commit_age(reader) }
    {
        shared.succession.note_commit_lag(age);
    }
}

/// Forgets the local pages in the directories that redo has removed or replaced without the storage manager.
fn forget_removed_databases(record: &Record<'_>) {
    let effects = wal::effects(record, &RedoContext::default());
    for change in effects.unwrap_or_else(|error| cannot_replay(&error)).meta {
        if let MetaChange::DatabaseDropped { database } | MetaChange::DatabaseCopied { to: database, .. } =
            change
        {
            table().remove_database(database.db, Some(database.spc));
        }
    }
}

/// Corrects what PostgreSQL's redo gets wrong because the directory and the pages are newer than the record.
fn finish_before_attach(shared: &SharedState, record: &Record<'_>) {
    if record.rmgr == Rmgr::Storage {
        // A truncation has cleared bits in the visibility map that later records have set again.
        let effects = wal::effects(record, &RedoContext::default());
        let effects = effects.unwrap_or_else(|error| cannot_replay(&error));
        for (fork, _) in effects.pages.iter().filter_map(on_replica) {
            redo::drop_buffers(fork);
        }
    }
    if record.end == shared.read_floor() {
        redo::show_all_commits();
        if redo::is_snapshot_incomplete() {
            pgrx::log!(
                "pg_quorum: this replica opens after the end of the writer's transactions that have more than 64 subtransactions"
            );
        }
    }
}
