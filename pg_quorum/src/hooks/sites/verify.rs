//! Checksums at one position. The applier stops there only until a worker has taken its snapshot. The worker reports to the journal.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use pgrx::bgworkers::BackgroundWorkerBuilder;
use pgrx::{pg_guard, pg_sys};
use sites::Position;

use super::state::{POLL, site};
use super::{applier, connection};
use crate::pg::config;
use crate::pg::sites::backend;

/// Called by the applier when everything before `position` has committed, and nothing after it.
pub fn start_worker(position: Position) {
    site().verifying.store(position.0, SeqCst);
    let worker = BackgroundWorkerBuilder::new("pg_quorum checksums")
        .set_type("pg_quorum checksums")
        .set_library("pg_quorum")
        .set_function("pg_quorum_checksums_main")
        .set_argument(Some(position.0.into()))
        .enable_spi_access()
        .load_dynamic();
    let deadline = Instant::now() + connection::silence_timeout();
    while worker.is_ok() && site().verifying.load(SeqCst) != 0 && Instant::now() < deadline {
        backend::sleep(None, POLL);
    }
    if site().verifying.swap(0, SeqCst) != 0 {
        pgrx::warning!("pg_quorum: could not start a worker for checksums; check max_worker_processes");
    }
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn pg_quorum_checksums_main(argument: pg_sys::Datum) {
    let position = Position(argument.value() as u64);
    applier::connect();
    config::force("default_transaction_isolation", "repeatable read");
    backend::in_transaction(|| {
        if site()
            .verifying
            .compare_exchange(position.0, 0, SeqCst, SeqCst)
            .is_ok()
        {
            backend::run_as_superuser(&format!("SELECT quorum_sites.site_report('{position}')"));
        }
    });
}
