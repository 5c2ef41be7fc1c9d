//! A replica's periodic check of how its takeover would end. `quorum::succession` has the rules that compare servers.

use std::time::{Duration, Instant};

use client::{Attachment, lease_clock};
use pgdata::Layout;
use quorum::succession::{Outlooks, ServerDetails, ServerReport};
use types::VolumeId;

use crate::attach;
use crate::pg::server;
use crate::{settings, shared};

/// How often to repeat the check.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How long to be without a quorum before that counts. A stall of this process looks the same at first.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

pub struct SelfCheck {
    layout: Layout,
    volume: VolumeId,
    /// The last writer that was listed. Its successor must match it when it is gone.
    writer: Option<ServerReport>,
    quorum_seen_at: Instant,
    checked_at: Option<Instant>,
    details: ServerDetails,
}

impl SelfCheck {
    pub fn new(attachment: &Attachment) -> SelfCheck {
        SelfCheck {
            layout: Layout::new(&server::data_directory(), &attachment.facts),
            volume: attachment.volume,
            writer: None,
            quorum_seen_at: Instant::now(),
            checked_at: None,
            details: ServerDetails::default(),
        }
    }

    /// Returns the details to announce, and logs new obstacles.
    pub fn details(&mut self, own: &ServerReport, outlooks: &Outlooks) -> ServerDetails {
        if self.checked_at.is_none_or(|at| at.elapsed() >= CHECK_EVERY) {
            self.checked_at = Some(Instant::now());
            let details = self.check(own, outlooks);
            for obstacle in details
                .obstacles
                .iter()
                .filter(|text| !self.details.obstacles.contains(text))
            {
                pgrx::warning!("pg_quorum: this replica is not fit to become the writer: {obstacle}");
            }
            self.details = details;
        }
        self.details.clone()
    }

    pub fn note_writer(&mut self, writer: &ServerReport) {
        if self.writer.as_ref() != Some(writer) {
            (self.writer, self.checked_at) = (Some(writer.clone()), None);
        }
    }

    /// A follower has no writer to compare with, so none of its replicas counts as a fit successor.
    pub fn forget_writer(&mut self) {
        if self.writer.take().is_some() {
            self.checked_at = None;
        }
    }

    /// Whether a takeover without an order would be worse than waiting for the writer.
    pub fn must_wait(&self, own: &ServerReport, is_writer_stopped: bool) -> bool {
        self.writer.as_ref().is_some_and(|writer| {
            own.is_less_reachable_than(writer) || is_writer_stopped && own.would_lock_out(writer)
        })
    }

    fn check(&mut self, own: &ServerReport, outlooks: &Outlooks) -> ServerDetails {
        let (mut details, now) = (attach::own_details(), lease_clock());
        if outlooks.has_quorum(now) {
            self.quorum_seen_at = Instant::now();
        } else if self.quorum_seen_at.elapsed() >= QUORUM_TIMEOUT {
            details
                .obstacles
                .push("it reaches fewer than four storage nodes: see its view quorum.segments".to_owned());
        }
        if server::is_stopping() {
            details.obstacles.push("it is shutting down".to_owned());
        }
        details.compare(own, self.writer.as_ref(), &outlooks.servers(now));
        details
            .obstacles
            .extend(pgdata::tablespace_obstacles(&self.layout, self.volume));
        // A follower's replica cannot be compared with the writer, which may have been restarted for them.
        let pending = crate::configuration::pending_restart();
        if !pending.is_empty() && shared::state().succession.is_follower() {
            details.obstacles.push(format!(
                "it would write with former values of {}: restart it",
                pending.join(", ")
            ));
        }
        if settings::follows_only_nodes() && !shared::state().succession.is_follower() {
            details.warnings.push(
                "it cannot connect to a writer, and gets the log later from the storage nodes: set primary_conninfo".to_owned(),
            );
        }
        if attach::is_takeover_suspended() {
            details.warnings.push(
                "its last takeovers have failed, so its priority is 0 for a minute: see its log".to_owned(),
            );
        }
        details
    }
}
