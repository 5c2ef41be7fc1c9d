//! The hooks with the signatures of PostgreSQL 16.

use std::ffi::c_char;

use pgrx::pg_sys;

use super::since16::{find_imports, zero_extend};
use super::smgr_table::{self, Field};
use super::until16::{prefetch, read, write};
use crate::hooks::{smgr, upstream};
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;

/// `f_smgr` (smgr.c 16.4).
const ROW: [Field; 16] = [
    Field::Stock(c"mdinit"),
    Field::Null,
    Field::Stock(c"mdopen"),
    Field::Stock(c"mdclose"),
    Field::Hooked(c"mdcreate", smgr::create as _),
    Field::Stock(c"mdexists"),
    Field::Hooked(c"mdunlink", smgr::unlink as _),
    Field::Hooked(c"mdextend", smgr::extend as _),
    Field::Hooked(c"mdzeroextend", zero_extend as _),
    Field::Hooked(c"mdprefetch", prefetch as _),
    Field::Hooked(c"mdread", read as _),
    Field::Hooked(c"mdwrite", write as _),
    Field::Hooked(c"mdwriteback", smgr::writeback as _),
    Field::Stock(c"mdnblocks"),
    Field::Hooked(c"mdtruncate", smgr::truncate as _),
    Field::Hooked(c"mdimmedsync", smgr::skip_sync as _),
];

/// Finds the pointers to replace that depend on the version. Called in `_PG_init`.
///
/// # Errors
/// The server's program is not as expected.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    Ok([smgr_table::find(program, &ROW)?, find_imports(program)?].concat())
}

/// Replaces `walrcv_connect`. Has no pgrx guard: an ERROR passes through this frame unchanged.
pub unsafe extern "C-unwind" fn connect_upstream(
    conninfo: *const c_char,
    is_logical: bool,
    needs_password: bool,
    application: *const c_char,
    error: *mut *mut c_char,
) -> *mut pg_sys::WalReceiverConn {
    // SAFETY: the caller's argument.
    if let Some(connection) = unsafe { upstream::connect_to_nodes(conninfo) } {
        return connection;
    }
    let original = upstream::original().expect("the table was found");
    // SAFETY: the caller's arguments.
    unsafe {
        original(
            upstream::before_connect(conninfo),
            is_logical,
            needs_password,
            application,
            error,
        )
    }
}
