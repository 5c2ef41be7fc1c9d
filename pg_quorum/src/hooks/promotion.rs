//! Promotion of a replica, which PostgreSQL must not carry out: a promoted standby begins a timeline of its own, and holds no
//! epoch of the volume, so it could acknowledge nothing.
//!
//! `pg_ctl promote` creates the file `promote`, and the setting `promote_trigger_file` may name another one.
//! PostgreSQL looks for them with `stat` (`CheckPromoteSignal`, `CheckForStandbyTrigger`, xlogrecovery.c 15.18), and does not
//! find them here. The link worker gets the request instead, and carries out a planned failover.

use std::ffi::{CStr, c_char, c_int};

use pgrx::PgSqlErrorCode;
use pgrx::pg_guard;

use super::full_disk::set_errno;
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::{report, server, version};
use crate::shared::{self, SharedState};

type Stat = unsafe extern "C-unwind" fn(*const c_char, *mut libc::stat) -> c_int;
/// The C library's function before release 2.33, where `stat` was a macro.
type OldStat = unsafe extern "C-unwind" fn(c_int, *const c_char, *mut libc::stat) -> c_int;

/// `PROMOTE_SIGNAL_FILE` (xlog.h 15.18).
const SIGNAL: &CStr = c"promote";

/// Finds the import slots of `stat`. Called in `_PG_init`.
///
/// # Errors
/// The server does not import it.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    let (slots, expected, replacement) = match program.import_slots("stat") {
        Ok((slots, expected)) => (slots, expected, stat as Stat as usize),
        Err(_) => {
            let (slots, expected) = program.import_slots("__xstat")?;
            (slots, expected, old_stat as OldStat as usize)
        }
    };
    let patch = |slot| Patch {
        slot,
        expected,
        replacement,
    };
    Ok(slots.into_iter().map(patch).collect())
}

unsafe extern "C-unwind" fn stat(path: *const c_char, status: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments.
    let found = unsafe { libc::stat(path, status) };
    // SAFETY: the caller passes a C string.
    if found == 0 && unsafe { divert_signal(path) } {
        set_errno(libc::ENOENT);
        return -1;
    }
    found
}

unsafe extern "C-unwind" fn old_stat(_version: c_int, path: *const c_char, status: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; there has only ever been one version on 64-bit machines.
    unsafe { stat(path, status) }
}

/// Whether the file that exists is a signal to promote a replica. Removes the signal, and passes it on to the link worker.
///
/// # Safety
/// `path` must be a C string.
unsafe fn divert_signal(path: *const c_char) -> bool {
    // SAFETY: guaranteed by the caller.
    let name = unsafe { CStr::from_ptr(path) };
    let is_signal = name == SIGNAL || version::is_promote_trigger(name);
    if !is_signal || !is_replica() {
        return false;
    }
    // SAFETY: guaranteed by the caller. If the file cannot be removed, it is found again the next time.
    unsafe { libc::unlink(path) };
    shared::state().succession.request_promotion();
    true
}

fn is_replica() -> bool {
    shared::try_state().is_some_and(SharedState::is_replica)
}

/// Refuses a call of `pg_promote`, which could not report a success.
#[pg_guard]
pub unsafe extern "C-unwind" fn refuse_function() {
    if is_replica() && shared::state().succession.is_follower() {
        report::error(
            PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            "this replica cannot be promoted, because its volume is a follower",
            |report| {
                report.set_hint("Use \"quorumctl follower switchover\", or \"quorumctl follower promote\" if the source is lost.")
            },
        );
    }
    if is_replica() {
        let hint = format!(
            "Use \"quorumctl failover --to NAME\" or \"pg_ctl promote -D {}\".",
            server::data_directory().display()
        );
        report::error(
            PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            "a replica cannot be promoted from a session, because a failover ends its sessions",
            |report| report.set_hint(hint),
        );
    }
}
