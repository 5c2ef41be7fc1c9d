//! pg_quorum: an unmodified PostgreSQL server whose log and pages live on six storage nodes.
//!
//! Loaded by `shared_preload_libraries`. Sessions see the ordinary server. Below them are these layers, each of which imports
//! only those after it:
//!
//! - [`hooks`] is where PostgreSQL calls this library: in place of its storage manager and of a few file calls;
//! - [`sql_functions`] are the functions and views for users;
//! - [`forward`] runs a replica's writes on the writer;
//! - [`workers`] make room in the cache, and log free space maps;
//! - [`reads`] gets pages that are not in the local files;
//! - [`link`] is the background worker that talks to the storage nodes;
//! - [`attach`] makes the data directory ready at each start;
//! - [`configuration`] exchanges parameters, access rules and statistics with the volume;
//! - [`local`] reads, writes and drops the pages in the local files;
//! - [`cache`] knows which pages the local files hold;
//! - [`shared`] is what the server's processes share, page requests among it;
//! - [`settings`] defines the extension's settings, and forces some of PostgreSQL's;
//! - [`pg`] calls PostgreSQL, with a safe face;
//! - [`os`] does the same for the kernel.
//!
//! Only `hooks`, `pg`, `os`, `shared::shmem` and the marked modules of `local` have `unsafe` code.

mod attach;
mod cache;
mod configuration;
mod forward;
mod hooks;
#[cfg(test)]
mod layers;
mod link;
mod local;
mod os;
mod pg;
mod reads;
mod settings;
mod shared;
mod sql_functions;
mod workers;

pgrx::pg_module_magic!();

/// Called by the server when it loads the library.
#[allow(non_snake_case)] // the name that PostgreSQL looks for
#[pgrx::pg_guard]
pub extern "C-unwind" fn _PG_init() {
    hooks::init();
}
