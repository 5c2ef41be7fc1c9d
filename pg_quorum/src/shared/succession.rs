//! The volume's servers and the writer's lease, as the link worker knows them.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use client::lease_clock;
use quorum::Monotonic;
use quorum::follow::SourceWriter;
use quorum::succession::{MAX_SERVERS, ServerReport};

use super::SharedText;

/// Room for the servers that may write and for those that may not, as JSON.
const LIST_BYTES: usize = 2 * MAX_SERVERS * 8192;

/// All zeros is its initial state.
#[derive(Debug)]
pub struct SharedSuccession {
    lease_end_us: AtomicU64,
    needs_lease: AtomicBool,
    is_changing_role: AtomicBool,
    is_promotion_requested: AtomicBool,
    is_slot_save_pending: AtomicBool,
    commit_lag_us: AtomicU64,
    connection_attempts: AtomicU32,
    is_follower: AtomicBool,
    has_had_follower: AtomicBool,
    servers: SharedText<LIST_BYTES>,
    remote_writer: SharedText<2048>,
}

fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl SharedSuccession {
    /// Returns the servers that the nodes list, including this one.
    pub fn servers(&self) -> Vec<ServerReport> {
        serde_json::from_str(&self.servers.get()).unwrap_or_default()
    }

    /// Only one thread may call this.
    pub fn publish_servers(&self, servers: &[ServerReport]) {
        self.servers
            .set(&serde_json::to_string(servers).unwrap_or_default());
    }

    /// Returns the writer in another region whose log this replica gets.
    pub fn remote_writer(&self) -> Option<SourceWriter> {
        serde_json::from_str(&self.remote_writer.get()).unwrap_or_default()
    }

    /// Only one thread may call this.
    pub fn publish_remote_writer(&self, writer: Option<&SourceWriter>) {
        self.remote_writer
            .set(&serde_json::to_string(&writer).unwrap_or_default());
    }

    /// Whether the volume follows another one.
    pub fn is_follower(&self) -> bool {
        self.is_follower.load(Ordering::Acquire)
    }

    pub fn set_follower(&self, is_follower: bool) {
        self.is_follower.store(is_follower, Ordering::Release);
    }

    /// Whether this writer has seen a report on a follower since its attach.
    pub fn has_had_follower(&self) -> bool {
        self.has_had_follower.load(Ordering::Acquire)
    }

    pub fn note_follower(&self) {
        self.has_had_follower.store(true, Ordering::Release);
    }

    /// Whether this is a writer that a replica may succeed. It answers only while its lease is confirmed.
    pub fn needs_lease(&self) -> bool {
        self.needs_lease.load(Ordering::Acquire)
    }

    /// This lasts until the next attach, because a replica that is no longer listed may only be restarting.
    pub fn set_needs_lease(&self) {
        self.needs_lease.store(true, Ordering::Release);
    }

    /// Returns the time of [`lease_clock`] until which a write quorum has confirmed this writer's lease.
    pub fn lease_end(&self) -> Monotonic {
        Monotonic(Duration::from_micros(self.lease_end_us.load(Ordering::Acquire)))
    }

    pub fn publish_lease_end(&self, end: Monotonic) {
        self.lease_end_us.store(microseconds(end.0), Ordering::Release);
    }

    /// Whether a replica may have succeeded this writer. The caller reads the clock itself, so the answer is right even if
    /// the link worker has not run since the machine woke up.
    pub fn is_lease_in_doubt(&self) -> bool {
        self.needs_lease() && lease_clock() >= self.lease_end()
    }

    /// Whether the server is ending its sessions, in order to hand the volume over or to attach again.
    pub fn is_changing_role(&self) -> bool {
        self.is_changing_role.load(Ordering::SeqCst)
    }

    pub fn set_changing_role(&self) {
        self.is_changing_role.store(true, Ordering::SeqCst);
    }

    /// Whether a handover is waiting for the logical slots to be saved.
    pub fn is_slot_save_pending(&self) -> bool {
        self.is_slot_save_pending.load(Ordering::Acquire)
    }

    pub fn set_slot_save_pending(&self, is_pending: bool) {
        self.is_slot_save_pending.store(is_pending, Ordering::Release);
    }

    pub fn request_promotion(&self) {
        self.is_promotion_requested.store(true, Ordering::Release);
    }

    /// Whether a promotion has been requested since the last call.
    pub fn take_promotion_request(&self) -> bool {
        self.is_promotion_requested.swap(false, Ordering::AcqRel)
    }

    /// Notes how long after its timestamp a commit was replayed.
    pub fn note_commit_lag(&self, lag: Duration) {
        self.commit_lag_us.store(microseconds(lag), Ordering::Relaxed);
    }

    /// Returns the lag of the last commit, or zero if none was replayed since the last call.
    pub fn take_commit_lag(&self) -> Duration {
        Duration::from_micros(self.commit_lag_us.swap(0, Ordering::Relaxed))
    }

    /// Returns how often the walreceiver has tried to connect to the current writer since it was last connected.
    pub fn connection_attempts(&self) -> u32 {
        self.connection_attempts.load(Ordering::Relaxed)
    }

    pub fn set_connection_attempts(&self, attempts: u32) {
        self.connection_attempts.store(attempts, Ordering::Relaxed);
    }
}
