//! Lets a source's writer end its sessions before a switchover. The tool claims the volume as a replica does in a planned failover. So the
//! writer gives its lease up when its commits are durable, and no replica of its region takes the volume meanwhile.

use std::time::{Duration, Instant};

use quorum::succession::{Announcement, Claim, ServerReport, ServerState};
use types::ComputeId;

use crate::{Announcer, Attachment, ConfigError, Transport, lease_clock};

/// How long to wait for the writer, which itself gives up after five seconds. Fencing does not depend on its help.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(7);
/// How long to wait for the segments to forget the claim. They do so by themselves within seconds.
const WITHDRAW_TIMEOUT: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(50);

/// The name under which the segments list the claim.
const CLAIMANT: &str = "switchover";

/// Whether this is the claim of a switchover, and not a server. It outlasts a killed tool by a few seconds.
pub(crate) fn is_switchover(report: &ServerReport) -> bool {
    report.name == CLAIMANT && report.port == 0
}

/// The tool's claim on the source.
pub(super) struct Drain {
    announcer: Announcer,
    report: ServerReport,
}

impl Drain {
    /// Returns when no lease is running, or the writer has had its time.
    pub async fn run(
        source: &Attachment,
        compute: ComputeId,
        transport: &Transport,
    ) -> Result<Drain, ConfigError> {
        let report = ServerReport {
            name: CLAIMANT.to_owned(),
            ..ServerReport::new(compute, ServerState::Starting)
        };
        let (began, since) = (Instant::now(), lease_clock());
        let claim = announcement(&report, Some(Claim::Planned));
        let mut announcer = Announcer::start(source, claim, transport.clone())?;
        while !announcer.outlooks().is_vacant(since, lease_clock()) && began.elapsed() < DRAIN_TIMEOUT {
            announcer.receive(POLL).await;
        }
        Ok(Drain { announcer, report })
    }

    pub async fn withdraw(mut self) {
        let began = Instant::now();
        self.announcer.set(announcement(&self.report, None));
        let has_claim =
            |server: &ServerReport| server.compute == self.report.compute && server.claim.is_some();
        while self
            .announcer
            .outlooks()
            .servers(lease_clock())
            .iter()
            .any(has_claim)
            && began.elapsed() < WITHDRAW_TIMEOUT
        {
            self.announcer.receive(POLL).await;
        }
    }
}

fn announcement(report: &ServerReport, claim: Option<Claim>) -> Announcement {
    Announcement {
        report: ServerReport {
            claim,
            ..report.clone()
        },
        lease: Duration::ZERO,
    }
}
