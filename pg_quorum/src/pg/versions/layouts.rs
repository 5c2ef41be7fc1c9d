//! Checks that structs in the server's shared memory are laid out as in the headers that this library was built with.
//!
//! The other files here assert sizes at compile time. A later minor release may still change a struct, and the library
//! would then read and write past its fields. The server records the sizes of its structs by name.

use std::mem::offset_of;
use std::panic::AssertUnwindSafe;

use pgrx::PgTryBuilder;
use pgrx::pg_sys::{self, panic::CaughtError};

use crate::pg::version::{self, ListLink};

/// Returns the server's description of the first struct that differs. Called in `shmem_startup_hook`, when all of them
/// have been created.
pub fn find_difference() -> Option<String> {
    // SAFETY: plain variables, fixed when shared memory is made.
    let (buffers, walsenders) = unsafe { (pg_sys::NBuffers, pg_sys::max_wal_senders) };
    let many = |count: i32, bytes: usize| usize::try_from(count).unwrap_or(0) * bytes;
    let structs = [
        // `WalSndShmemSize` (walsender.c, 15.18).
        (
            c"Wal Sender Ctl",
            offset_of!(pg_sys::WalSndCtlData, walsnds) + many(walsenders, size_of::<pg_sys::WalSnd>()),
        ),
        (
            c"Buffer Descriptors",
            many(buffers, size_of::<pg_sys::BufferDescPadded>()),
        ),
        (c"Wal Receiver Ctl", size_of::<pg_sys::WalRcvData>()),
        (c"Proc Header", size_of::<pg_sys::PROC_HDR>()),
        (c"Control File", size_of::<pg_sys::ControlFileData>()),
    ];
    let different = structs
        .into_iter()
        .chain(version::SHARED_STRUCTS.iter().copied())
        .find_map(|(name, bytes)| difference(name, bytes));
    different
        .or_else(|| (!has_known_processes()).then(|| "The size of \"PGPROC\" is not as expected.".to_owned()))
}

/// Returns an error message if the size of a struct is not `bytes`: `ShmemInitStruct` (shmem.c, 15.18) then raises an
/// ERROR.
fn difference(name: &std::ffi::CStr, bytes: usize) -> Option<String> {
    PgTryBuilder::new(AssertUnwindSafe(|| {
        let mut found = false;
        // SAFETY: in shmem_startup_hook, the place for it. A struct that exists is only looked up.
        unsafe { pg_sys::ShmemInitStruct(name.as_ptr(), bytes, &raw mut found) };
        (!found).then(|| format!("There is no struct {name:?}."))
    }))
    .catch_others(|error| {
        Some(match error {
            CaughtError::PostgresError(report) | CaughtError::ErrorReport(report) => {
                report.message().to_owned()
            }
            CaughtError::RustPanic { .. } => format!("The size of {name:?} is not known."),
        })
    })
    .execute()
}

/// Whether `PGPROC` has the expected size. Its array has no entry of its own, but `InitProcGlobal` (proc.c, 15.18) has given each
/// element an empty list, which points to itself.
fn has_known_processes() -> bool {
    // SAFETY: the array exists, with more than three elements (auxiliary processes), and no other process is running.
    (0..3).all(|index| unsafe {
        let process = (*pg_sys::ProcGlobal).allProcs.add(index);
        let list = (&raw mut (*process).myProcLocks).cast::<ListLink>();
        (*list).next == list
    })
}
