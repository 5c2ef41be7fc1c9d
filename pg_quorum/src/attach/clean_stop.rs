//! The postmaster's last work after a clean stop. It makes unlogged tables durable, as a stock server's shutdown checkpoint does.
//! With `pg_quorum.hibernate_cache`, it also prepares the local page cache for a long pause and a quick start.

use std::cell::Cell;
use std::fs::File;

use pgdata::{Failure, Layout, Result, UnloggedFiles};
use wal::{ClusterState, ControlFile};

use super::warm;
use crate::local::presence_file;
use crate::pg::process::exit;
use crate::pg::server;
use crate::settings;

thread_local! {
    /// The data directory, open since the last attach. It gets the error of a lost write even if another server on the same file
    /// system has got it first.
    static PGDATA: Cell<Option<File>> = const { Cell::new(None) };
}

/// Called in the postmaster after each attach.
pub fn prepare() {
    if settings::hibernate_cache() {
        PGDATA.set(File::open(server::data_directory()).ok());
    }
    exit::after_shutdown(finish);
}

/// Runs in the postmaster, when all its children have ended.
fn finish() {
    let log_unsynced = |failure: Failure| {
        pgrx::log!("pg_quorum: unlogged tables will be empty after a restart of the machine: {failure}");
    };
    let control = match read_control_file() {
        Ok(control) => control,
        Err(failure) => return log_unsynced(failure),
    };
    let layout = Layout::new(&server::data_directory(), &control.facts());
    if control.state() != ClusterState::ShutDown {
        return;
    }
    if warm::is_writer_whole(&layout) {
        UnloggedFiles::sync(&layout, control.last_checkpoint()).unwrap_or_else(log_unsynced);
    }
    if settings::hibernate_cache() {
        let noted = warm::write_out_at_stop(&layout, PGDATA.take(), &|text| pgrx::log!("pg_quorum: {text}"));
        if let Err(error) = noted.and(presence_file::pack()) {
            pgrx::log!("pg_quorum: the next start will keep no local pages: {error}");
        }
    }
}

fn read_control_file() -> Result<ControlFile> {
    let path = server::data_directory().join("global/pg_control");
    let bytes = std::fs::read(&path).map_err(Failure::file("read", &path))?;
    ControlFile::parse(&bytes).map_err(|error| Failure::new(error.to_string()))
}
