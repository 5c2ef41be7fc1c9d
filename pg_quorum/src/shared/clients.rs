//! The server's TCP clients, and whether new ones are admitted.
//!
//! A client first enters its slot and then reads the admission. A session that closes admission does that first, and then reads the
//! slots. All of these accesses are sequentially consistent, so a client is either refused or counted.

use std::hash::{DefaultHasher, Hasher};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use client::lease_clock;
use rustix::process::{Pid, test_kill_process};
use serde::Serialize;

use super::shmem;

/// Flags above the process ID in a slot's state.
const LOGGED_IN: u64 = 1 << 32;
const READER: u64 = 1 << 33;

/// A value of `pg_quorum.admission`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, pgrx::PostgresGucEnum)]
pub enum Admission {
    #[name = c"open"]
    Open,
    /// Closed on a replica, and open on the writer, whose clients have no other server.
    #[name = c"draining"]
    Draining,
    #[name = c"closed"]
    Closed,
}

/// The hash of a role's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleHash(u64);

impl RoleHash {
    pub fn of(name: &[u8]) -> RoleHash {
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        RoleHash(hasher.finish())
    }
}

/// The client of one child of the postmaster.
#[derive(Debug)]
pub struct ClientSlot {
    /// Zero, or a process ID with flags. It is one word, so that a count cannot miss a client that is just logging in.
    state: AtomicU64,
    role: AtomicU64,
}

/// All zeros is its initial state, also after a crash restart.
#[derive(Debug)]
pub struct Clients {
    closing_sessions: AtomicU32,
    draining_sessions: AtomicU32,
    logins: AtomicU64,
    last_active_ms: AtomicU64,
    reader_cpu_us: AtomicU64,
}

/// The clients' part of `pg_quorum.activity`.
#[derive(Debug, Default, Serialize)]
pub struct ClientCounts {
    connections: u32,
    logins: u64,
    pending_logins: u32,
    idle_ms: u64,
    reader_cpu_us: u64,
    reader_pids: Vec<u32>,
}

impl Clients {
    /// Notes that a session has changed its setting. The strictest one of all sessions applies.
    pub fn change_admission(&self, from: Admission, to: Admission) {
        let sessions = |admission| match admission {
            Admission::Open => None,
            Admission::Draining => Some(&self.draining_sessions),
            Admission::Closed => Some(&self.closing_sessions),
        };
        if let Some(sessions) = sessions(to) {
            sessions.fetch_add(1, SeqCst);
        }
        if let Some(sessions) = sessions(from) {
            sessions.fetch_sub(1, SeqCst);
        }
    }

    /// Counts this process as a pending login, if admission is open.
    pub fn try_admit(&self, slot: &ClientSlot, is_replica: bool) -> bool {
        let is_open = || {
            self.closing_sessions.load(SeqCst) == 0
                && !(is_replica && self.draining_sessions.load(SeqCst) > 0)
        };
        // The first check keeps a stream of refused clients out of the counts.
        if is_open() {
            slot.state.store(std::process::id().into(), SeqCst);
            if is_open() {
                return true;
            }
            slot.clear();
        }
        false
    }

    pub fn count_login(&self) {
        self.logins.fetch_add(1, SeqCst);
        self.restart_idle_time();
    }

    /// A client that leaves calls this before it clears its slot.
    pub fn restart_idle_time(&self) {
        self.last_active_ms.fetch_max(now_ms(), SeqCst);
    }

    /// A reader that leaves calls this after it has cleared its slot, so that no count has its time twice.
    pub fn add_reader_cpu_time(&self, time: Duration) {
        self.reader_cpu_us.fetch_add(time.as_micros() as u64, SeqCst);
    }

    pub fn count(&self, ignored: &[RoleHash]) -> ClientCounts {
        let mut counts = ClientCounts {
            reader_cpu_us: self.reader_cpu_us.load(SeqCst),
            ..ClientCounts::default()
        };
        for slot in shmem::client_slots() {
            let state = slot.state.load(SeqCst);
            let pid = state as u32;
            let Some(process) = Pid::from_raw(pid.cast_signed()) else {
                continue;
            };
            if state & LOGGED_IN != 0 {
                counts.connections += u32::from(!ignored.contains(&RoleHash(slot.role.load(SeqCst))));
                if state & READER != 0 {
                    counts.reader_pids.push(pid);
                }
            } else if test_kill_process(process).is_ok() {
                counts.pending_logins += 1;
            } else {
                // Before its startup packet, a backend can end without exit callbacks (`BackendInitialize`, postmaster.c 15.20).
                let _ = slot.state.compare_exchange(state, 0, SeqCst, SeqCst);
            }
        }
        counts.logins = self.logins.load(SeqCst);
        if counts.connections == 0 {
            counts.idle_ms = now_ms().saturating_sub(self.last_active_ms.load(SeqCst));
        }
        counts
    }
}

impl ClientSlot {
    /// Counts this process as a connection.
    pub fn log_in(&self, role: RoleHash, is_reader: bool) {
        let flags = if is_reader { LOGGED_IN | READER } else { LOGGED_IN };
        self.role.store(role.0, SeqCst);
        self.state.store(u64::from(std::process::id()) | flags, SeqCst);
    }

    pub fn clear(&self) {
        self.state.store(0, SeqCst);
    }
}

fn now_ms() -> u64 {
    lease_clock().0.as_millis() as u64
}
