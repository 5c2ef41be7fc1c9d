//! pg_quorum: an unmodified PostgreSQL server whose log and pages live on six storage nodes.
//!
//! Loaded by `shared_preload_libraries`. Sessions see the ordinary server. Below them,
//!
//! - [`hooks`] is where PostgreSQL calls this library: in place of its storage manager and of a few file calls;
//! - [`reads`] gets pages that are not in the local files;
//! - [`cache`] knows which pages the local files hold;
//! - [`link`] is the background worker that talks to the storage nodes;
//! - [`workers`] are the others: they make room in the cache, and log free space maps;
//! - [`attach`] makes the data directory ready at each start;
//! - [`shared`] is what the server's processes share, page requests among it;
//! - [`pg`] calls PostgreSQL and the kernel, with a safe face.
//!
//! Only `hooks` and `pg` have `unsafe` code.

mod attach;
mod cache;
mod hooks;
mod link;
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
