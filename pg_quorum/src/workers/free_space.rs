//! The worker that adds to the log while the server runs: free space maps, and light checkpoints.
//!
//! A start in a new directory finds what it has logged: the maps as they were when checkpoints, or a lack of buffers,
//! last wrote them. The rest is logged at a clean stop, by the same process.

use std::time::{Duration, Instant};

use super::light_checkpoints::LightCheckpoints;
use super::{last_records, wal_switch};
use crate::local::free_space;
use crate::pg::process::worker;
use crate::pg::server;
use crate::pg::xlog::{slots, wal};
use crate::settings;
use crate::shared::{self, SharedState};

/// How often to see whether a light checkpoint is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often to log free space maps at least; the end of a checkpoint also requests it. A look at the presence table takes
/// a few milliseconds for a terabyte of cache.
const ROUND_EVERY: Duration = Duration::from_secs(10);
/// How many pages to log before a pause, to limit what is written together: at most 8 MB, if the images cannot be
/// compressed.
const PAGES_PER_TURN: usize = 1000;
const TURN_PAUSE: Duration = Duration::from_millis(200);

/// Runs the worker until the server stops and has no session left.
pub fn run() {
    let state = shared::state();
    free_space::promise_last_records(state);
    wal_switch::switch_if_due();
    let mut light_checkpoints = LightCheckpoints::new();
    let mut last_round = Instant::now();
    while worker::pause(LOOK_EVERY) {
        if state.succession.is_changing_role() {
            // A handover waits for the commits that have not waited themselves.
            wal::flush_inserted();
            if state.succession.is_slot_save_pending() {
                slots::save_logical();
                state.succession.set_slot_save_pending(false);
            }
            continue;
        }
        if !is_log_behind(state) {
            light_checkpoints.log_if_due();
        }
        if !state.free_space_worker.has_request() && last_round.elapsed() < ROUND_EVERY {
            continue;
        }
        last_round = Instant::now();
        let last_request = state.free_space_worker.begin_round();
        if !log_written(state) {
            break;
        }
        state.free_space_worker.end_round(last_request);
        shared::add(&state.counters.free_space_rounds, 1);
    }
    last_records::write(state);
}

/// Logs all pages of free space maps that have been written. Returns false if the server stops in the meantime.
fn log_written(state: &SharedState) -> bool {
    let pages: Vec<_> = free_space::written().collect();
    for turn in pages.chunks(PAGES_PER_TURN) {
        while is_log_behind(state) {
            if !worker::pause(LOOK_EVERY) {
                return false;
            }
        }
        for (fork, block) in turn {
            if worker::server_stops() {
                return false;
            }
            if let Err(error) = free_space::log_as_written(*fork, *block) {
                pgrx::log!("pg_quorum: could not log block {block} of the free space map {fork}: {error}");
            }
        }
        wal::flush_inserted();
        state.free_space_worker.set_logged_end(wal::inserted_end());
        if turn.len() == PAGES_PER_TURN && !worker::pause(TURN_PAUSE) {
            return false;
        }
    }
    true
}

/// Whether the processes that write WAL are waiting, or about to. Free space maps are only hints, so they come last.
fn is_log_behind(state: &SharedState) -> bool {
    let unshipped = server::written_lsn().0.saturating_sub(state.vdl().0);
    state.quorum_lost()
        || unshipped > settings::max_unshipped_bytes()
        || state.unindexed_bytes() > settings::max_unindexed_bytes()
}
