//! A writer that accepts no new clients orders a failover itself, because its link worker would go on renewing the lease.

use std::time::{Duration, Instant};

use client::{Attachment, ServerList, Transport};
use quorum::succession::ServerReport;

use crate::pg::process::worker;
use crate::pg::server;
use crate::shared::SharedState;

/// How long to let a stop wait for its sessions. Replicas wait as long for a writer that has stopped.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to let the postmaster be blocked.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before repeating an order.
const ORDER_EVERY: Duration = Duration::from_secs(15);
/// How long to wait for a stop to end after its sessions were terminated.
const CLEAN_STOP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Resignation {
    closed_since: Option<Instant>,
    ordered_at: Option<Instant>,
    terminated_at: Option<Instant>,
}

impl Resignation {
    /// Orders the best replica to take over if that is due. Must be called several times a second, on the link worker's runtime.
    pub fn look(&mut self, state: &SharedState, attachment: &Attachment, transport: &Transport) {
        // A writer that wakes from a pause may have a successor already.
        let has_lease = state.succession.needs_lease() && !state.succession.is_lease_in_doubt();
        let Some((reason, timeout)) = has_lease.then(why_closed).flatten() else {
            self.closed_since = None;
            return;
        };
        if self.closed_since.get_or_insert_with(Instant::now).elapsed() < timeout
            || self.ordered_at.is_some_and(|at| at.elapsed() < ORDER_EVERY)
        {
            return;
        }
        let mut attachment = attachment.clone();
        state.segments.locate(&mut attachment.membership);
        if let Some(successor) = best_successor(&state.succession.servers())
            && let Ok(list) = ServerList::new(attachment, transport)
        {
            pgrx::log!(
                "pg_quorum: this server accepts no clients, because {reason}; it asks \"{}\" to take over",
                successor.name
            );
            self.ordered_at = Some(Instant::now());
            let compute = successor.compute;
            // An order that fails is repeated.
            tokio::spawn(async move { list.order_handover(compute).await });
        }
    }

    /// Ends the sessions that a stop is waiting for, because a replica asks for the volume. Returns true while the stop may still
    /// end the lease by itself, with a shutdown checkpoint.
    pub fn hasten_stop(&mut self) -> bool {
        let terminated_at = self.terminated_at.get_or_insert_with(|| {
            server::terminate_clients();
            Instant::now()
        });
        terminated_at.elapsed() < CLEAN_STOP_TIMEOUT || !is_stop_waiting()
    }
}

/// A smart shutdown signals the workers only after the last client has left.
fn is_stop_waiting() -> bool {
    !worker::stop_requested() || server::sessions().is_any_left()
}

/// Returns why the server accepts no clients, and how long to tolerate that.
fn why_closed() -> Option<(&'static str, Duration)> {
    if server::is_stopping() && is_stop_waiting() {
        return Some(("its shutdown is waiting for sessions", STOP_TIMEOUT));
    }
    server::is_postmaster_blocked().then_some(("its postmaster is blocked", BLOCKED_TIMEOUT))
}

fn best_successor(servers: &[ServerReport]) -> Option<&ServerReport> {
    let writer = servers.iter().find(|server| !server.is_replica())?;
    let is_eligible = |server: &&ServerReport| {
        server.priority > 0 && server.obstacles().is_empty() && !server.would_lock_out(writer)
    };
    servers
        .iter()
        .filter(is_eligible)
        .max_by_key(|server| server.rank())
}
