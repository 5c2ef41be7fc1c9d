//! A replica announces itself to the nodes, and takes the volume when its turn has come. Runs on the link worker's main
//! thread.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Announcer, Attachment, ConfigError, Transport, lease_clock};
use quorum::succession::{Announcement, Candidate, Claim, Decision, ServerReport, ServerState};
use tokio::sync::watch;
use types::ComputeId;

use super::lag::Backlog;
use super::region::{self, Inflow};
use super::role;
use super::self_check::SelfCheck;
use super::upstream::Upstream;
use crate::attach::{self, own_report};
use crate::pg::process::worker;
use crate::pg::server;
use crate::pg::xlog::standby::{self, Receiver};
use crate::settings;
use crate::shared::SharedState;

/// How long to sleep at most, and how often to measure the replica's progress.
const TICK: Duration = Duration::from_millis(100);
/// How long redo may stand before the start of the writer's epoch, for lack of log. A writer has no log from before that,
/// and `restore_command` may be missing.
const STRANDED_PATIENCE: Duration = Duration::from_secs(10);
/// How many walreceivers must have been started in vain. Redo that waits for a query starts none.
const STRANDED_ATTEMPTS: u32 = 3;

pub struct Candidacy {
    state: &'static SharedState,
    /// The epoch under which the volume is read.
    epochs: watch::Receiver<Arc<Attachment>>,
    /// The number of segments that keep the read point readable.
    holds: watch::Receiver<u32>,
    /// The number of the latest epoch that has a running writer.
    writer_epoch: watch::Sender<u64>,
    announcer: Announcer,
    candidate: Candidate,
    upstream: Upstream,
    backlog: Backlog,
    self_check: SelfCheck,
    report: ServerReport,
    measured_at: Instant,
    stranded_since: Option<Instant>,
    /// The number of the last epoch that was found to be over while the volume was a follower.
    ended_epoch: u64,
}

impl Candidacy {
    /// Must be called on the runtime that will run it.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn start(
        state: &'static SharedState,
        compute: ComputeId,
        epochs: watch::Receiver<Arc<Attachment>>,
        holds: watch::Receiver<u32>,
        transport: Transport,
    ) -> Result<Candidacy, ConfigError> {
        let attachment = epochs.borrow().clone();
        let report = ServerReport {
            read_point: state.vdl(),
            ..own_report(compute, ServerState::Starting)
        };
        Ok(Candidacy {
            state,
            epochs,
            holds,
            writer_epoch: watch::Sender::new(attachment.epoch.number),
            announcer: Announcer::start(&attachment, announcement(&report), transport)?,
            candidate: Candidate::new(compute, attach::has_takeover_failed()),
            upstream: Upstream::new(attachment.epoch.number),
            backlog: Backlog::default(),
            self_check: SelfCheck::new(&attachment),
            report,
            measured_at: Instant::now(),
            stranded_since: None,
            ended_epoch: 0,
        })
    }

    /// Returns a receiver that is notified when a writer of a later epoch is running, or a follower's epoch is over.
    pub fn writer_epoch(&self) -> watch::Receiver<u64> {
        self.writer_epoch.subscribe()
    }

    /// Runs until it is dropped, or the server restarts its processes.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub async fn run(mut self) -> Result<Infallible, ConfigError> {
        loop {
            self.announcer.follow(&self.epochs.borrow())?;
            self.announcer.receive(TICK).await;
            if worker::server_stops() {
                (self.report.priority, self.report.claim) = (0, None);
            } else {
                if let Some(reason) = self.state.log_source.rejection() {
                    role::attach_again(self.state, &reason);
                }
                region::publish_role(self.state, self.announcer.outlooks());
                self.decide();
                if self.measured_at.elapsed() >= TICK {
                    let inflow = Inflow::of(self.state, &self.epochs.borrow(), self.announcer.outlooks());
                    self.state
                        .succession
                        .publish_remote_writer(inflow.as_ref().and_then(Inflow::writer));
                    self.state.publish_followers(self.announcer.outlooks());
                    match self.state.succession.is_follower() {
                        true => self.follow_relay(),
                        false => self.follow_writer(),
                    }
                    self.measure(inflow.as_ref());
                }
            }
            self.announcer.set(announcement(&self.report));
        }
    }

    fn decide(&mut self) {
        let now = lease_clock();
        if self.state.succession.take_promotion_request() {
            pgrx::log!("pg_quorum: received a request for promotion");
            match self.report.obstacles() {
                _ if self.state.succession.is_follower() => pgrx::warning!(
                    "pg_quorum: the promotion is refused: the volume is a follower. To make it the primary, use quorumctl follower switchover"
                ),
                [] => self.candidate.order(now),
                obstacles => pgrx::warning!(
                    "pg_quorum: the promotion is refused: {}. To override this, use quorumctl failover --allow-unfit",
                    obstacles.join("; ")
                ),
            }
        }
        let claim = match self.candidate.decide(self.announcer.outlooks(), now) {
            Decision::Follow => None,
            // A smart shutdown does not signal workers.
            _ if server::is_stopping() => None,
            Decision::Claim(claim) => Some(claim),
            Decision::Take(Claim::Planned) => {
                role::take_over(self.state, "a failover to this server was ordered")
            }
            Decision::Take(Claim::Unplanned) => {
                role::take_over(self.state, "the lease of the writer is over")
            }
        };
        if self.report.claim == Some(Claim::Planned) && claim.is_none() {
            pgrx::warning!(
                "pg_quorum: this server was ordered to become the writer, but stays a replica; it needs four storage nodes, a token that allows writing, and no other failover in progress"
            );
        }
        self.report.claim = claim;
    }

    fn follow_relay(&mut self) {
        let (outlooks, now) = (self.announcer.outlooks(), lease_clock());
        let mut servers = outlooks.servers(now);
        // The writer of a demoted volume stays listed for some seconds.
        servers.retain(ServerReport::is_replica);
        self.state.succession.publish_servers(&servers);
        self.upstream.look(self.state, None);
        self.self_check.forget_writer();
        self.stranded_since = None;
        let epoch = self.epochs.borrow().epoch;
        // Relays are not listed. If the next epoch has not started yet, the request to keep the position finds it later.
        if epoch.number > self.ended_epoch && outlooks.has_quorum(now) && outlooks.lease_end(epoch).is_none()
        {
            self.ended_epoch = epoch.number;
            self.writer_epoch.send_modify(|_| {});
        }
    }

    fn follow_writer(&mut self) {
        let servers = self.announcer.outlooks().servers(lease_clock());
        self.state.succession.publish_servers(&servers);
        let writer = servers.iter().find(|server| !server.is_replica());
        self.upstream.look(self.state, writer);
        let Some(writer) = writer else {
            self.stranded_since = None;
            return;
        };
        self.self_check.note_writer(writer);
        if writer.epoch > *self.writer_epoch.borrow() {
            self.writer_epoch.send_replace(writer.epoch);
        }
        let read_point = self.state.vdl();
        let is_stranded = read_point == self.report.read_point
            && read_point < self.epochs.borrow().start_lsn()
            && self.state.succession.connection_attempts() >= STRANDED_ATTEMPTS
            && !standby::is_paused();
        self.stranded_since = is_stranded.then(|| self.stranded_since.unwrap_or_else(Instant::now));
        if self
            .stranded_since
            .is_some_and(|since| since.elapsed() >= STRANDED_PATIENCE)
        {
            role::attach_again(
                self.state,
                &format!("the new writer does not provide the log after {read_point}"),
            );
        }
    }

    fn measure(&mut self, inflow: Option<&Inflow>) {
        self.measured_at = Instant::now();
        let durable = self.announcer.outlooks().vdl(lease_clock());
        let report = &mut self.report;
        report.epoch = self.state.epoch();
        report.read_point = self.state.vdl();
        report.lag_bytes = durable
            .max(inflow.map_or(durable, Inflow::source_vdl))
            .bytes_since(report.read_point);
        let waiting = self.backlog.age(durable, report.read_point, self.measured_at)
            + inflow.map_or(Duration::ZERO, Inflow::lag);
        report.lag = waiting.max(self.state.succession.take_commit_lag());
        report.holds = *self.holds.borrow();
        let must_wait = self
            .self_check
            .must_wait(report, self.candidate.is_writer_stopped());
        report.priority = match must_wait || attach::is_takeover_suspended() {
            true => 0,
            false => settings::failover_priority(),
        };
        let mut details = self.self_check.details(report, self.announcer.outlooks());
        details.waiting_reason = waiting_reason(self.state).or_else(|| inflow?.problem());
        report.state = match details.waiting_reason {
            _ if !standby::accepts_queries() => ServerState::Starting,
            _ if standby::is_paused() => ServerState::Paused,
            None => ServerState::Streaming,
            Some(_) => ServerState::Waiting,
        };
        report.details = Some(details.bounded());
    }
}

/// Returns why the replica gets or replays no log.
fn waiting_reason(state: &SharedState) -> Option<String> {
    let source = &state.log_source;
    let (problem, error) = (source.redo_problem.get(), source.receiver_error.get());
    Some(match standby::receiver() {
        _ if !problem.is_empty() => problem,
        _ if !settings::can_follow() && source.wants_nodes() => {
            "primary_conninfo is empty: remove that setting, and restart the server".to_owned()
        }
        _ if !settings::can_follow() => "primary_conninfo is not set".to_owned(),
        _ if !error.is_empty() => error,
        Receiver::Connected { .. } => return None,
        Receiver::Connecting { .. } => "the upstream server has not answered yet".to_owned(),
        Receiver::Absent => "it has not connected to the upstream server yet".to_owned(),
    })
}

fn announcement(report: &ServerReport) -> Announcement {
    Announcement {
        report: report.clone(),
        lease: Duration::ZERO,
    }
}
