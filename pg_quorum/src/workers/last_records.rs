//! The records that a clean stop adds to the log: what pages know and no record says, so that the next start has it,
//! wherever it is.
//!
//! The worker for free space maps writes them, not the link worker, because writing WAL may wait for the quorum, and so
//! for the link worker.

use std::collections::BTreeSet;
use std::time::Duration;

use types::{RelFileNode, RelFork};

use super::wal_switch;
use crate::local::{free_space, sequences};
use crate::pg::process::worker;
use crate::pg::server;
use crate::pg::xlog::wal;
use crate::shared::SharedState;

/// How many pages to look at before their records are flushed.
const PAGES_PER_TURN: usize = 1000;
/// How often to count the remaining sessions while the server stops.
const STOP_POLL: Duration = Duration::from_millis(20);

/// The pages that are still to be looked at.
#[derive(Debug)]
struct LastRecords {
    sequences: BTreeSet<RelFileNode>,
    free_space: BTreeSet<(RelFork, u32)>,
}

/// Waits until the last session has gone, then writes the last records. Gives up when the stop no longer waits for the
/// quorum.
pub fn write(state: &SharedState) {
    while server::sessions().is_any_left() {
        if state.give_up_commits() {
            return;
        }
        worker::pause(STOP_POLL);
    }
    let mut records = LastRecords::gather();
    while !state.give_up_commits() && records.write_some() {}
    if !state.give_up_commits() {
        wal_switch::switch_before_hibernation();
    }
}

impl LastRecords {
    /// Must be called when the last session has gone, because nothing changes these pages after that.
    fn gather() -> LastRecords {
        LastRecords {
            sequences: sequences::candidates(),
            free_space: free_space::written_and_dirty().collect(),
        }
    }

    /// Writes some records. Returns false when there is nothing left to do.
    fn write_some(&mut self) -> bool {
        if self.sequences.is_empty() && self.free_space.is_empty() {
            return false;
        }
        for _ in 0..PAGES_PER_TURN {
            if !(self.log_sequence() || self.log_free_space()) {
                break;
            }
        }
        wal::flush_inserted();
        true
    }

    fn log_sequence(&mut self) -> bool {
        let Some(rel) = self.sequences.pop_first() else {
            return false;
        };
        if let Err(error) = sequences::log_as_it_is(rel) {
            pgrx::warning!(
                "pg_quorum: could not log the current state of the sequence in relation {rel}: {error}"
            );
        }
        true
    }

    fn log_free_space(&mut self) -> bool {
        let Some((fork, block)) = self.free_space.pop_first() else {
            return false;
        };
        if let Err(error) = free_space::log_as_it_is(fork, block) {
            pgrx::log!("pg_quorum: could not log block {block} of the free space map {fork}: {error}");
        }
        true
    }
}
