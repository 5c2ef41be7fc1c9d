//! The writer's lease. A thread of its own renews it, so that neither a large record nor a slow disk of a node makes the
//! writer look dead. The thread calls no PostgreSQL functions.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Announcer, Attachment, Transport, lease_clock};
use quorum::succession::{Announcement, Outlooks, ServerDetails, ServerReport, ServerState};
use tokio::sync::watch;

use super::region;
use crate::attach::{own_details, own_report};
use crate::os::thread::spawn_quiet_thread;
use crate::pg::server;
use crate::settings;
use crate::shared::SharedState;

/// How long to renew the lease for a link worker whose main thread hangs, for example on the local disk.
const HANG_PATIENCE: Duration = Duration::from_secs(20);
/// How long to sleep at most: while the writer is active, and while it is idle. Answers normally come sooner.
const TICK: Duration = Duration::from_millis(400);
const IDLE_TICK: Duration = Duration::from_millis(1100);
/// How long a writer without replicas must have written nothing to count as idle.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// The lease for the shutdown checkpoint, which is written after the link worker has left.
const SHUTDOWN_LEASE: Duration = Duration::from_secs(15);
/// How long to wait for its confirmation, and how often to check.
const SHUTDOWN_PATIENCE: Duration = Duration::from_millis(500);
const SHUTDOWN_POLL: Duration = Duration::from_millis(2);

/// The main thread's instructions.
#[derive(Clone)]
struct Terms {
    length: Duration,
    details: ServerDetails,
    confirmed_at: Instant,
}

/// The main thread's handle of the thread that renews the lease.
pub struct LeaseKeeper {
    state: &'static SharedState,
    terms: watch::Sender<Terms>,
    successor: watch::Receiver<Option<ServerReport>>,
}

impl LeaseKeeper {
    /// Begins to renew the lease of the current epoch in `epochs`.
    ///
    /// # Errors
    /// The thread could not be created.
    pub fn start(
        state: &'static SharedState,
        epochs: watch::Receiver<Arc<Attachment>>,
        transport: Transport,
    ) -> std::io::Result<LeaseKeeper> {
        let terms = watch::Sender::new(Terms {
            length: settings::lease(),
            details: own_details(),
            confirmed_at: Instant::now(),
        });
        let (found, successor) = watch::channel(None);
        let report = own_report(epochs.borrow().owner.compute, ServerState::Writer);
        let thread = LeaseThread {
            state,
            epochs,
            transport,
            report,
            terms: terms.subscribe(),
            successor: found,
        };
        spawn_quiet_thread("lease", move || {
            let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| thread.run()));
            if !matches!(outcome, Ok(Ok(()))) {
                eprintln!("pg_quorum: the thread that renews the lease has ended: {outcome:?}");
                server::crash();
            }
        })?;
        Ok(LeaseKeeper {
            state,
            terms,
            successor,
        })
    }

    /// Notes that the main thread is working. It must call this every few seconds.
    pub fn confirm(&self, now: Instant) {
        let details = own_details();
        self.terms.send_if_modified(|terms| {
            terms.confirmed_at = now;
            std::mem::replace(&mut terms.details, details) != terms.details
        });
    }

    /// Returns the replica that is asking for the volume.
    pub fn successor(&self) -> Option<ServerReport> {
        self.successor.borrow().clone()
    }

    /// Ends the lease. The server must have stopped answering.
    pub fn give_up(&self) {
        self.terms.send_modify(|terms| terms.length = Duration::ZERO);
    }

    /// Keeps replicas from taking the volume while the shutdown checkpoint is written. That record ends the lease.
    pub async fn extend_for_shutdown(&self) {
        let shared = &self.state.succession;
        if !shared.needs_lease() {
            return;
        }
        self.terms
            .send_modify(|terms| terms.length = terms.length.max(SHUTDOWN_LEASE));
        let began = Instant::now();
        while lease_clock().until(shared.lease_end()) <= settings::lease()
            && began.elapsed() < SHUTDOWN_PATIENCE
        {
            tokio::time::sleep(SHUTDOWN_POLL).await;
        }
    }
}

struct LeaseThread {
    state: &'static SharedState,
    epochs: watch::Receiver<Arc<Attachment>>,
    transport: Transport,
    report: ServerReport,
    terms: watch::Receiver<Terms>,
    successor: watch::Sender<Option<ServerReport>>,
}

impl LeaseThread {
    /// Runs until the [`LeaseKeeper`] is dropped.
    #[tokio::main(flavor = "current_thread")]
    async fn run(mut self) -> anyhow::Result<()> {
        let mut running = None;
        let (mut vdl, mut written_at) = (self.state.vdl(), Instant::now());
        while self.terms.has_changed().is_ok() {
            let terms = self.terms.borrow_and_update().clone();
            if terms.confirmed_at.elapsed() >= HANG_PATIENCE {
                running = None;
                tokio::time::sleep(TICK).await;
                continue;
            }
            let mut attachment = Attachment::clone(&self.epochs.borrow());
            self.state.segments.locate(&mut attachment.membership);
            self.report.epoch = attachment.epoch.number;
            self.report.details = Some(terms.details.clone());
            let announcement = Announcement {
                report: self.report.clone(),
                lease: terms.length,
            };
            let announcer = match &mut running {
                Some(announcer) => announcer,
                none => none.insert(Announcer::start(
                    &attachment,
                    announcement.clone(),
                    self.transport.clone(),
                )?),
            };
            if std::mem::replace(&mut vdl, self.state.vdl()) != vdl {
                written_at = Instant::now();
            }
            let is_idle = written_at.elapsed() >= IDLE_AFTER && !self.state.succession.needs_lease();
            announcer.set_idle(is_idle);
            announcer.set(announcement);
            announcer.follow(&attachment)?;
            tokio::select! {
                () = announcer.receive(if is_idle { IDLE_TICK } else { TICK }) => {}
                _ = self.terms.changed() => {}
            }
            self.publish(announcer.outlooks(), &attachment, &terms);
        }
        Ok(())
    }

    fn publish(&self, outlooks: &Outlooks, attachment: &Attachment, terms: &Terms) {
        let (shared, now) = (&self.state.succession, lease_clock());
        let servers = outlooks.servers(now);
        let lease_end = outlooks.lease_end(attachment.epoch).unwrap_or_default();
        shared.publish_lease_end(lease_end);
        region::publish_role(self.state, outlooks);
        shared.publish_servers(&servers);
        self.state.publish_followers(outlooks);
        if !outlooks.followers(now).is_empty() {
            shared.note_follower();
        }
        if terms.details.setup.can_follow
            || shared.has_had_follower()
            || servers
                .iter()
                .any(|server| server.compute != self.report.compute && server.is_replica())
        {
            shared.set_needs_lease();
        }
        self.successor
            .send_replace(outlooks.planned_successor(self.report.compute, now));
    }
}
