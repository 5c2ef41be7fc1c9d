//! The writer's side of a planned failover.
//!
//! ```text
//!  refuse new work ─▶ end the sessions ─▶ their WAL is durable ─▶ save logical slots ─▶ give the lease up ─▶ wait for the successor
//! ```
//!
//! Commits in flight complete, and so do those that did not wait (`synchronous_commit = off`). Each wait has a limit. If no
//! successor appears, the writer asks for the volume again, without force. In a switchover, the successor is `quorumctl`, which demotes
//! the volume.

use std::time::{Duration, Instant};

use quorum::succession::ServerReport;
use types::Lsn;

use super::lease::LeaseKeeper;
use super::role;
use crate::pg::server;
use crate::pg::xlog::{slots, wal};
use crate::shared::{self, SharedState};

/// How often to check the progress.
pub const POLL: Duration = Duration::from_millis(2);
/// How long to let statements finish before their sessions are ended. A session that is ended during its commit cannot tell its
/// client the outcome.
const STATEMENTS_GRACE: Duration = Duration::from_millis(100);
/// How long to wait for sessions to end. Those that are left get no more acknowledgements.
const SESSIONS_PATIENCE: Duration = Duration::from_millis(500);
/// How long to wait for the consumers of logical slots to confirm what they have received.
const CONSUMERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait in all before giving the lease up.
const DRAIN_PATIENCE: Duration = Duration::from_secs(5);
/// How long to wait in all for the successor to have the volume, and how often to check.
const SUCCESSOR_PATIENCE: Duration = Duration::from_secs(15);
const SUCCESSOR_POLL: Duration = Duration::from_millis(50);

/// A handover in progress. It is never taken back.
pub struct Handover {
    state: &'static SharedState,
    successor: ServerReport,
    began: Instant,
    /// The processes of the sessions, once they have been asked to end.
    sessions: Option<Vec<i32>>,
    /// The end of the sessions' WAL, once they have ended.
    log_end: Option<Lsn>,
    /// When logical walsenders were asked to finish.
    consumers_asked_at: Option<Instant>,
    has_requested_save: bool,
}

impl Handover {
    pub fn begin(state: &'static SharedState, successor: ServerReport) -> Handover {
        pgrx::log!(
            "pg_quorum: this server hands the volume over to \"{}\"",
            successor.name
        );
        state.succession.set_changing_role();
        Handover {
            state,
            successor,
            began: Instant::now(),
            sessions: None,
            log_end: None,
            consumers_asked_at: None,
            has_requested_save: false,
        }
    }

    /// Whether it is time to give the lease up. Until then, the caller ships WAL.
    pub fn is_drained(&mut self) -> bool {
        if self.began.elapsed() < STATEMENTS_GRACE {
            return false;
        }
        let sessions = self.sessions.get_or_insert_with(server::terminate_clients);
        if self.began.elapsed() < SESSIONS_PATIENCE && server::is_any_client_left(sessions) {
            return false;
        }
        let log_end = *self.log_end.get_or_insert_with(wal::inserted_end);
        // The link worker itself must not write WAL.
        self.state.free_space_worker.latch.wake();
        self.state.vdl() >= log_end && self.save_slots() || self.began.elapsed() >= DRAIN_PATIENCE
    }

    /// Takes the next step towards saving the positions of logical slots. Returns true when they are in the volume.
    fn save_slots(&mut self) -> bool {
        let logical = || slots::persistent().filter(|slot| slot.is_logical);
        let users = || logical().filter_map(|slot| slot.user);
        let asked_at = self.consumers_asked_at.get_or_insert_with(|| {
            users().for_each(server::finish_walsender);
            Instant::now()
        });
        if users().next().is_some() && asked_at.elapsed() < CONSUMERS_TIMEOUT {
            return false;
        }
        if !std::mem::replace(&mut self.has_requested_save, true) {
            self.state
                .succession
                .set_slot_save_pending(logical().next().is_some());
        }
        !self.state.succession.is_slot_save_pending()
    }

    /// Gives the lease up, and leaves the role of the writer.
    pub fn complete(self, lease: &LeaseKeeper) -> ! {
        let state = self.state;
        if self.log_end.is_some_and(|end| end > state.vdl()) {
            pgrx::warning!(
                "pg_quorum: the WAL after {} has not become durable in time, and may be lost in the handover",
                state.vdl()
            );
        }
        lease.give_up();
        loop {
            std::thread::sleep(SUCCESSOR_POLL);
            // The role is published before the list, and a switchover withdraws its claim after it has changed the role.
            let servers = state.succession.servers();
            if state.succession.is_follower() {
                role::step_down(state, "the volume has become a follower");
            }
            let is_next_writer =
                |server: &&ServerReport| !server.is_replica() && server.epoch > state.epoch();
            if let Some(writer) = servers.iter().find(is_next_writer) {
                role::step_down(state, &format!("\"{}\" has taken the volume over", writer.name));
            }
            let has_claim =
                |server: &ServerReport| server.compute == self.successor.compute && server.claim.is_some();
            if !servers.iter().any(has_claim) || self.began.elapsed() >= SUCCESSOR_PATIENCE {
                // The successor may have failed after starting an epoch. If it is only slow, its lease protects it.
                shared::order_takeover();
                role::attach_again(
                    state,
                    &format!("\"{}\" has not become the writer in time", self.successor.name),
                );
            }
        }
    }
}
