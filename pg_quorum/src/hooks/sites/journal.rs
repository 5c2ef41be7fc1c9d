//! The journal's side: one function that certifies a request under a lock, logs its entry, and waits for the quorum outside the lock.

use std::ffi::{CStr, c_char};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use pgrx::{PgSqlErrorCode, pg_extern, pg_sys};
use rustix::time::{ClockId, clock_gettime};
use sites::{Answer, Entry, Position, Request};
use types::Lsn;

use crate::pg::report;
use crate::pg::sites::backend;
use crate::pg::xlog::wal;
use crate::shared;

/// The prefix of the journal's logical messages, and the name of its memory and its lock.
pub const PREFIX: &CStr = c"pg_quorum journal";

/// Remembers 262,144 keys in 8 MB.
type Certifier = sites::Certifier<65_536>;

static CERTIFIER: AtomicPtr<Certifier> = AtomicPtr::new(null_mut());

unsafe extern "C-unwind" {
    /// message.h 17.12. Earlier versions ignore the last argument.
    fn LogLogicalMessage(
        prefix: *const c_char,
        message: *const u8,
        size: usize,
        is_transactional: bool,
        flush: bool,
    ) -> u64;
}

pub fn request() {
    // SAFETY: called in `shmem_request_hook`.
    unsafe {
        pg_sys::RequestAddinShmemSpace(size_of::<Certifier>());
        pg_sys::RequestNamedLWLockTranche(PREFIX.as_ptr(), 1);
    }
}

pub fn create() {
    let mut found = false;
    // SAFETY: called in `shmem_startup_hook`. The memory is aligned, and has the kernel's zeros (see `shared::shmem`).
    let memory = unsafe { pg_sys::ShmemInitStruct(PREFIX.as_ptr(), size_of::<Certifier>(), &raw mut found) };
    CERTIFIER.store(memory.cast(), Ordering::Release);
}

fn log(entry: &Entry<'_>) -> Position {
    let bytes = entry.encode();
    let (message, size) = (bytes.as_ptr(), bytes.len());
    // SAFETY: not in recovery. The guarded closure only calls PostgreSQL.
    Position(unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| LogLogicalMessage(PREFIX.as_ptr(), message, size, false, false))
    })
}

/// Decides a request. An error with the SQLSTATE 55000 means that nothing was logged.
#[pg_extern]
fn journal_certify(request: &[u8]) -> Vec<u8> {
    let refuse = |message: String| -> ! {
        report::error(
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            message,
            |report| report,
        )
    };
    let (certifier, shared) = (CERTIFIER.load(Ordering::Acquire), shared::state());
    if certifier.is_null() || backend::is_in_recovery() {
        refuse("the journal's server is not a writer with pg_quorum.journal = on".to_owned());
    }
    let request = Request::decode(request)
        .unwrap_or_else(|error| refuse(format!("invalid request to the journal: {error}")));
    let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    // SAFETY: the lock makes the reference unique, and holds off interrupts. Only logging can raise an error, before it has an effect.
    let answer = unsafe {
        let lock = &raw mut (*pg_sys::GetNamedLWLockTranche(PREFIX.as_ptr())).lock;
        pg_sys::LWLockAcquire(lock, pg_sys::LWLockMode::LW_EXCLUSIVE);
        let answer = (*certifier).decide(&request, now, Position(shared.vdl().0), log);
        pg_sys::LWLockRelease(lock);
        answer
    };
    // A refused request may have logged the first entry, without which no site can commit.
    if request != Request::Latest
        || !matches!(answer, Answer::Accepted(position) if Lsn(position.0) <= shared.vdl())
    {
        wal::flush_inserted();
        shared.wake_for_commit();
    }
    if let Answer::Accepted(position) = answer {
        shared::wait_until_acknowledged(Lsn(position.0));
    }
    answer.encode()
}
