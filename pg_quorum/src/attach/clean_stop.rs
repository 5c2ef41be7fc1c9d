//! Makes unlogged tables durable after a clean stop, as a stock server's shutdown checkpoint does.

use pgdata::{Failure, Layout, Result, UnloggedFiles};
use wal::{ClusterState, ControlFile};

use super::warm;
use crate::pg::server;

/// Runs in the postmaster, when all its children have ended.
pub fn sync_unlogged_tables() {
    if let Err(failure) = try_sync() {
        pgrx::log!("pg_quorum: unlogged tables will be empty after a restart of the machine: {failure}");
    }
}

fn try_sync() -> Result<()> {
    let pgdata = server::data_directory();
    let path = pgdata.join("global/pg_control");
    let bytes = std::fs::read(&path).map_err(Failure::file("read", &path))?;
    let control = ControlFile::parse(&bytes).map_err(|error| Failure::new(error.to_string()))?;
    let layout = Layout::new(&pgdata, &control.facts());
    if control.state() != ClusterState::ShutDown || !warm::is_writer_whole(&layout) {
        return Ok(());
    }
    UnloggedFiles::sync(&layout, control.last_checkpoint())
}
