//! A database with several sites, each of which can write. The crate `sites` has the decisions, and this folder their I/O.
//!
//! Only `pg_quorum.journal` and `pg_quorum.site_database` install anything. Procedures such as enabling are in `sql/`.
//!
//! | a transaction at a site | module |
//! | --- | --- |
//! | begins after the latest commit of all sites | [`snapshots`] |
//! | has its rows and locks noted | [`capture`], [`transaction`] |
//! | has its DDL noted, and other things refused | [`ddl`], [`effects`], [`refusals`] |
//! | asks the journal, and commits in its turn | [`commit`], [`connection`], [`journal`] |
//! | reaches the other sites | [`stream`], [`applier`], [`replay`] |
//! | loses if it is in the applier's way | [`blockers`] |

mod applier;
mod blockers;
mod capture;
mod commit;
mod connection;
mod ddl;
mod effects;
mod functions;
mod guard;
mod journal;
mod refusals;
mod replay;
mod session;
mod snapshots;
mod state;
mod stream;
mod transaction;
mod verify;

pub use guard::define_setting;

use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::settings::sites as settings;

fn may_be_site() -> bool {
    settings::database().is_some()
}

/// Finds the pointers to swap. Called in `_PG_init`.
///
/// # Errors
/// The server does not import `recv`.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    if !may_be_site() {
        return Ok(Vec::new());
    }
    Ok([session::find(program)?, capture::find()].concat())
}

/// Adds the hooks to their chains, after the extension's other ones, so that they run first. Called in `_PG_init`.
pub fn register() {
    if may_be_site() {
        session::register();
        transaction::register();
        ddl::register();
        refusals::register();
        applier::register();
    }
}

/// Called in `shmem_request_hook`.
pub fn request_memory() {
    if may_be_site() {
        state::request();
    }
    if settings::is_journal() {
        journal::request();
    }
}

/// Called in `shmem_startup_hook`.
pub fn create_memory() {
    if may_be_site() {
        state::create();
    }
    if settings::is_journal() {
        journal::create();
    }
}
