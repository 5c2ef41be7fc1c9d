//! The state of this process and of the others: waits, roles, SQL, and who blocks whom.

use std::ffi::{CStr, CString, c_int};
use std::os::fd::RawFd;
use std::time::Duration;

use pgrx::pg_sys::{self, Datum, Oid};

use super::mismatch;
use crate::pg::version;

pub const SUPERUSER: Oid = Oid::from_u32(pg_sys::BOOTSTRAP_SUPERUSERID);
const RESTRICTED: u32 = pg_sys::SECURITY_LOCAL_USERID_CHANGE | pg_sys::SECURITY_RESTRICTED_OPERATION;

pub fn c_text(bytes: &[u8]) -> CString {
    CString::new(bytes).unwrap_or_else(|_| mismatch("a text has a zero byte"))
}

/// Returns a random number that is not zero.
pub fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    (high ^ low.rotate_left(32)).max(1)
}

/// Runs `work` in a memory context of its own. After an error, the current context's end frees that.
pub fn in_scratch_memory<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: the context is current only in between, and has a constant name.
    unsafe {
        let scratch = pg_sys::AllocSetContextCreateInternal(
            pg_sys::CurrentMemoryContext,
            c"pg_quorum sites".as_ptr(),
            0,
            pg_sys::ALLOCSET_DEFAULT_INITSIZE as usize,
            pg_sys::ALLOCSET_DEFAULT_MAXSIZE as usize,
        );
        let outer = pg_sys::MemoryContextSwitchTo(scratch);
        let result = work();
        pg_sys::MemoryContextSwitchTo(outer);
        pg_sys::MemoryContextDelete(scratch);
        result
    }
}

/// Runs `work` as a role that it cannot change, and undoes its settings. After an error, the abort does that.
pub fn as_role<T>(role: Oid, work: impl FnOnce() -> T) -> T {
    let (mut user, mut security) = (Oid::INVALID, 0);
    // SAFETY: in a transaction; as `vacuum_rel` does it (vacuum.c 15.18).
    unsafe {
        pg_sys::GetUserIdAndSecContext(&raw mut user, &raw mut security);
        pg_sys::SetUserIdAndSecContext(role, security | RESTRICTED as c_int);
        let level = pg_sys::NewGUCNestLevel();
        let result = work();
        pg_sys::AtEOXact_GUC(false, level);
        pg_sys::SetUserIdAndSecContext(user, security);
        result
    }
}

/// Runs a statement in the current transaction, and returns its values as text, row by row. Nulls are left out.
pub fn run(statement: &CStr) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    // SAFETY: in a transaction. The values are copied before the connection ends.
    unsafe {
        pg_sys::SPI_connect();
        let status = pg_sys::SPI_execute(statement.as_ptr(), false, 0);
        assert!(status >= 0, "SPI has refused a statement with status {status}");
        if let Some(table) = pg_sys::SPI_tuptable.as_ref() {
            for row in 0..table.numvals as usize {
                for column in 1..=(*table.tupdesc).natts {
                    let value = pg_sys::SPI_getvalue(*table.vals.add(row), table.tupdesc, column);
                    values.extend((!value.is_null()).then(|| CStr::from_ptr(value).to_bytes().to_vec()));
                }
            }
        }
        pg_sys::SPI_finish();
    }
    values
}

/// Like [`run`], as a superuser and with a safe search path.
pub fn run_as_superuser(statement: &str) -> Vec<Vec<u8>> {
    as_role(SUPERUSER, || {
        set_for_now(c"search_path", c"pg_catalog, pg_temp");
        run(&c_text(statement.as_bytes()))
    })
}

/// Like [`run`], as the owner of a table, and without its policies.
pub fn run_as_owner(table: Oid, statement: &CStr) -> Vec<Vec<u8>> {
    // SAFETY: in a transaction. `as_role` restores the flags.
    unsafe {
        let table = pg_sys::table_open(table, pg_sys::AccessShareLock as c_int);
        let owner = (*(*table).rd_rel).relowner;
        pg_sys::table_close(table, pg_sys::NoLock as c_int);
        as_role(owner, || {
            pg_sys::SetUserIdAndSecContext(owner, (RESTRICTED | pg_sys::SECURITY_NOFORCE_RLS) as c_int);
            run(statement)
        })
    }
}

/// Changes a setting until the innermost [`as_role`] ends.
pub fn set_for_now(name: &CStr, value: &CStr) {
    let (context, source) = (pg_sys::GucContext::PGC_SUSET, pg_sys::GucSource::PGC_S_SESSION);
    // SAFETY: C strings, which the callee copies.
    unsafe {
        pg_sys::set_config_option(
            name.as_ptr(),
            value.as_ptr(),
            context,
            source,
            pg_sys::GucAction::GUC_ACTION_SAVE,
            true,
            0,
            false,
        )
    };
}

/// Runs `work` in a transaction of a background worker.
pub fn in_transaction<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: in a worker with a database, outside a transaction.
    unsafe {
        pg_sys::SetCurrentStatementStartTimestamp();
        pg_sys::StartTransactionCommand();
        let result = with_snapshot(work);
        pg_sys::CommitTransactionCommand();
        result
    }
}

/// Runs `work` with a new snapshot, and makes its changes visible to the transaction's next step.
pub fn with_snapshot<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: in a transaction.
    unsafe {
        pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
        let result = work();
        pg_sys::PopActiveSnapshot();
        pg_sys::CommandCounterIncrement();
        result
    }
}

/// Sleeps until this process is woken, or the socket is readable, or writable if that is wanted. Then processes interrupts, unless
/// they are held off.
pub fn sleep(socket: Option<(RawFd, bool)>, longest: Duration) {
    let mut events = pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH;
    let (socket, wants_to_write) = socket.unwrap_or((-1, false));
    if socket >= 0 {
        events |= pg_sys::WL_SOCKET_READABLE
            | if wants_to_write {
                pg_sys::WL_SOCKET_WRITEABLE
            } else {
                0
            };
    }
    // SAFETY: this process's own latch.
    unsafe {
        pg_sys::WaitLatchOrSocket(
            pg_sys::MyLatch,
            events as c_int,
            socket,
            longest.as_millis() as _,
            pg_sys::PG_WAIT_EXTENSION,
        );
        pg_sys::ResetLatch(pg_sys::MyLatch);
    }
    pg_sys::check_for_interrupts!();
}

pub fn is_terminated() -> bool {
    // SAFETY: a flag of this process that a signal handler sets.
    unsafe { (&raw const pg_sys::ProcDiePending).read_volatile() != 0 }
}

pub fn is_in_recovery() -> bool {
    // SAFETY: reads shared memory.
    unsafe { pg_sys::RecoveryInProgress() }
}

pub fn database() -> Oid {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::MyDatabaseId }
}

/// One of the places for processes that can run transactions, by its index in `ProcGlobal->allProcs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Process(usize);

impl Process {
    pub fn count() -> usize {
        // SAFETY: fixed before shared memory is requested.
        unsafe { pg_sys::MaxBackends as usize }
    }

    pub fn all() -> impl Iterator<Item = Process> {
        (0..Process::count()).map(Process)
    }

    /// Safe in a signal handler.
    pub fn current() -> Option<Process> {
        // SAFETY: a process's entry, once it has one, is an element of the array.
        let index = unsafe {
            (!pg_sys::MyProc.is_null())
                .then(|| pg_sys::MyProc.offset_from_unsigned((*pg_sys::ProcGlobal).allProcs))
        };
        index.filter(|index| *index < Process::count()).map(Process)
    }

    pub fn index(self) -> usize {
        self.0
    }

    fn entry(self) -> *mut pg_sys::PGPROC {
        // SAFETY: the array has more than `count` elements.
        unsafe { (*pg_sys::ProcGlobal).allProcs.add(self.0) }
    }

    /// Returns the number of its current transaction, or zero.
    pub fn transaction(self) -> u32 {
        // SAFETY: an entry in shared memory.
        unsafe { version::local_xid(self.entry()) }
    }

    /// Returns zero if the place is free.
    pub fn pid(self) -> i32 {
        // SAFETY: an aligned word in shared memory.
        unsafe { (&raw const (*self.entry()).procLatch.owner_pid).read_volatile() }
    }

    pub fn has_temporary_schema(self) -> bool {
        // SAFETY: an aligned word in shared memory.
        unsafe { (&raw const (*self.entry()).tempNamespaceId).read_volatile() != Oid::INVALID }
    }

    pub fn wake(self) {
        // SAFETY: a latch in shared memory.
        unsafe { pg_sys::SetLatch(&raw mut (*self.entry()).procLatch) }
    }

    pub fn signal(self, signal: c_int) {
        let pid = self.pid();
        if pid > 0 {
            // SAFETY: plain numbers. If the process has just ended, the signal goes nowhere.
            unsafe { libc::kill(pid, signal) };
        }
    }
}

/// Returns the processes for whose locks this one waits. Reads no catalog, so it may be called during that wait.
pub fn blockers() -> Vec<Process> {
    // SAFETY: the result is an array of integers without nulls, with at most one dimension.
    let pids = in_scratch_memory(|| unsafe {
        let own = Some(Datum::from(pg_sys::MyProcPid));
        let Some(array) = pgrx::direct_function_call_as_datum(pg_sys::pg_blocking_pids, &[own]) else {
            return Vec::new();
        };
        let array = array.cast_mut_ptr::<pg_sys::ArrayType>();
        let numbers = array.add(1).cast::<c_int>();
        match (*array).ndim {
            1 => std::slice::from_raw_parts(numbers.add(2), *numbers as usize).to_vec(),
            _ => Vec::new(),
        }
    });
    Process::all()
        .filter(|process| process.pid() != 0 && pids.contains(&process.pid()))
        .collect()
}
