//! Replaces the signal that a process requests for its postmaster's end ([`crate::pg::process::postmaster_death`]).

use std::ffi::{c_int, c_ulong};

use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;

/// The server passes two arguments; a variadic argument is passed like an ordinary one (System V x86-64, AArch64
/// Linux).
type Prctl = unsafe extern "C" fn(c_int, c_ulong) -> c_int;

/// Finds the import slots of `prctl`, which the server calls only for this purpose. Called in `_PG_init`.
///
/// # Errors
/// The server does not import `prctl`.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("prctl", prctl as Prctl as usize)
}

unsafe extern "C" fn prctl(option: c_int, argument: c_ulong) -> c_int {
    let argument = match option {
        libc::PR_SET_PDEATHSIG => {
            super::early_stop::register();
            libc::SIGQUIT.unsigned_abs().into()
        }
        _ => argument,
    };
    // SAFETY: the caller's arguments, except for the signal.
    unsafe { libc::prctl(option, argument) }
}
