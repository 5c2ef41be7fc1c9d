//! Information about the server, and requests to it, for the link worker and the attach.

use std::path::PathBuf;

use pgrx::pg_sys;
use types::Lsn;

use super::session::transactions;
use super::version;

/// End of the WAL that has been written to segment files (`GetXLogWriteRecPtr`); zero before the startup
/// process has found the end of the log.
pub fn written_lsn() -> Lsn {
    // SAFETY: reads shared memory under a spinlock; raises nothing.
    Lsn(unsafe { pg_sys::GetXLogWriteRecPtr() })
}

/// PGDATA, absolute.
pub fn data_directory() -> PathBuf {
    use std::os::unix::ffi::OsStrExt;
    // SAFETY: DataDir is set once, before any library is loaded, to a string that stays.
    let bytes = unsafe { std::ffi::CStr::from_ptr(pg_sys::DataDir) }.to_bytes();
    PathBuf::from(std::ffi::OsStr::from_bytes(bytes))
}

/// The name of this machine.
pub fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// The port that the server listens on.
pub fn port() -> i32 {
    // SAFETY: a plain setting.
    unsafe { pg_sys::PostPortNumber }
}

/// The sessions that may still change data, and need the VDL to advance.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sessions {
    /// Sessions and workers with a database.
    ordinary: usize,
    /// Process IDs of the replication connections that do not stream. They can run any SQL.
    replication: Vec<i32>,
}

impl Sessions {
    pub fn is_any_left(&self) -> bool {
        self.ordinary > 0 || !self.replication.is_empty()
    }

    /// Asks the replication connections to end, once they are the only sessions left. The postmaster leaves that to the
    /// checkpointer (`WalSndInitStopping`, walsender.c 15.18), which is signaled only when the link worker is gone. A
    /// connection that has begun to stream in the meantime continues until its client has received everything.
    pub fn end_replication(&self) {
        if self.ordinary > 0 {
            return;
        }
        for pid in &self.replication {
            // SAFETY: sets a flag in shared memory and sends SIGUSR1, if the process is still there.
            unsafe {
                pg_sys::SendProcSignal(
                    *pid,
                    pg_sys::ProcSignalReason::PROCSIG_WALSND_INIT_STOPPING,
                    version::NO_PROCESS,
                );
            }
        }
    }
}

/// Counts the sessions without taking a lock.
pub fn sessions() -> Sessions {
    let walsenders = walsenders();
    let mut sessions = Sessions::default();
    for pid in transactions::session_processes() {
        match walsenders.iter().find(|(walsender, _)| *walsender == pid) {
            None => sessions.ordinary += 1,
            Some((_, streams)) if *streams => {}
            Some(_) => sessions.replication.push(pid),
        }
    }
    sessions
}

/// The process ID of each walsender, and whether it streams WAL.
fn walsenders() -> Vec<(i32, bool)> {
    // SAFETY: an array of `max_wal_senders` slots in shared memory. Both words are read without the slot's lock: a stale
    // one only delays the answer.
    unsafe {
        let slots = usize::try_from(pg_sys::max_wal_senders).unwrap_or(0);
        let walsenders = (*pg_sys::WalSndCtl).walsnds.as_ptr();
        let read = |slot: usize| {
            let walsender = walsenders.add(slot);
            let state = std::ptr::read_volatile(&raw const (*walsender).state);
            let streams = ![
                pg_sys::WalSndState::WALSNDSTATE_STARTUP,
                pg_sys::WalSndState::WALSNDSTATE_BACKUP,
            ]
            .contains(&state);
            (std::ptr::read_volatile(&raw const (*walsender).pid), streams)
        };
        (0..slots).map(read).filter(|(pid, _)| *pid != 0).collect()
    }
}

/// Whether the postmaster itself is stopping (`PM_STATUS_STOPPING` in its lock file). A signal that was sent to a
/// single process by hand is not a shutdown.
pub fn is_stopping() -> bool {
    const STATUS_LINE: usize = 7;
    let lock_file = std::fs::read_to_string(data_directory().join("postmaster.pid")).unwrap_or_default();
    lock_file
        .lines()
        .nth(STATUS_LINE)
        .is_some_and(|status| status.trim() == "stopping")
}

/// Whether this process is the checkpointer.
pub fn is_checkpointer() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_CHECKPOINTER }
}

/// Whether this process is the background writer.
pub fn is_background_writer() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_BG_WRITER }
}

/// Whether this process replays the log.
pub fn is_startup_process() -> bool {
    // SAFETY: a plain variable of this process.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_STARTUP }
}

/// Asks the sessions of clients to end, as `pg_terminate_backend` does. Returns their processes.
pub fn terminate_clients() -> Vec<i32> {
    let clients: Vec<i32> = transactions::client_processes().collect();
    for pid in &clients {
        // SAFETY: plain numbers. If the process has just ended, the signal goes nowhere.
        unsafe { libc::kill(*pid, libc::SIGTERM) };
    }
    clients
}

/// Whether one of these processes still serves a client.
pub fn is_any_client_left(pids: &[i32]) -> bool {
    transactions::client_processes().any(|pid| pids.contains(&pid))
}

/// Requests an immediate checkpoint, and does not wait for it.
pub fn request_checkpoint() {
    const FLAGS: u32 = pg_sys::CHECKPOINT_IMMEDIATE | pg_sys::CHECKPOINT_CAUSE_XLOG;
    // SAFETY: sets flags in shared memory and signals the checkpointer (`checkpointer.c` 15.18); without CHECKPOINT_WAIT
    // it raises nothing.
    unsafe { RequestCheckpoint(FLAGS.cast_signed()) }
}

unsafe extern "C-unwind" {
    fn RequestCheckpoint(flags: std::ffi::c_int);
}

/// Asks the postmaster for an immediate shutdown.
pub fn stop_immediately() {
    // SAFETY: the postmaster is this process's parent and lives, or the signal goes nowhere.
    unsafe {
        libc::kill(pg_sys::PostmasterPid, libc::SIGQUIT);
    }
}

/// Ends this process without the server's exit callbacks, in a way that makes the postmaster restart everything. For
/// workers that cannot continue.
pub fn crash() -> ! {
    std::process::abort()
}

/// Like [`crash`], but on purpose, so without a core dump. Any exit code above 1 makes the postmaster restart everything
/// (`CleanupBackgroundWorker`, postmaster.c 15.18).
pub fn restart_processes() -> ! {
    // SAFETY: ends the process without running any exit callbacks.
    unsafe { libc::_exit(2) }
}

/// `CATALOG_VERSION_NO` of the server that this library was built for and runs in.
pub fn catalog_version() -> u32 {
    pg_sys::CATALOG_VERSION_NO
}

/// Asks a logical walsender to end when its client has confirmed everything, as a shutdown does. Ignores other processes.
pub fn finish_walsender(pid: i32) {
    if walsenders().iter().any(|(walsender, _)| *walsender == pid) {
        Sessions {
            ordinary: 0,
            replication: vec![pid],
        }
        .end_replication();
    }
}

/// Whether the postmaster is stopped by a signal or a debugger, or waits for a disk (proc_pid_stat(5)).
pub fn is_postmaster_blocked() -> bool {
    let path = format!("/proc/{}/stat", std::os::unix::process::parent_id());
    let status = std::fs::read_to_string(path).unwrap_or_default();
    status
        .rsplit_once(") ")
        .is_some_and(|(_, fields)| fields.starts_with(['T', 't', 'D']))
}

/// Whether the server has begun to accept sessions, as a writer or a replica.
pub fn is_open() -> bool {
    // SAFETY: both read shared memory.
    unsafe { !pg_sys::RecoveryInProgress() || pg_sys::HotStandbyActive() }
}
