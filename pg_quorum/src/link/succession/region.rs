//! The volume's role, and its relay's report, as a server learns them from the answers to its announcements.

use std::time::{Duration, Instant};

use client::{Attachment, lease_clock, observe_volume};
use quorum::follow::{FollowerListing, FollowerState, SourceWriter, is_handed_over};
use quorum::succession::Outlooks;
use types::{Lsn, VolumeId};

use crate::link::LinkSettings;
use crate::os::thread::block_on_quiet_thread;
use crate::shared::SharedState;

/// How long to wait for the program that has fenced a writer to demote the volume, and how often to check.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);
const DEMOTION_POLL: Duration = Duration::from_millis(50);

/// Publishes the role, if a write quorum has answered. Fewer segments may all have missed its change.
pub fn publish_role(state: &SharedState, outlooks: &Outlooks) {
    let now = lease_clock();
    if outlooks.has_quorum(now) {
        state.succession.set_follower(outlooks.source(now).is_some());
    }
}

/// Whether a fenced writer's volume has become a follower, or has been one.
pub fn wait_for_demotion() -> bool {
    let Ok((_, mut config)) = LinkSettings::attached_volume() else {
        return false;
    };
    config.transport.timeouts.quorum = Duration::ZERO;
    let asking = async move || {
        let began = Instant::now();
        while began.elapsed() < DEMOTION_TIMEOUT {
            let observed = observe_volume(&config).await;
            if observed.is_ok_and(|volume| volume.membership.replication.is_some()) {
                return true;
            }
            tokio::time::sleep(DEMOTION_POLL).await;
        }
        false
    };
    block_on_quiet_thread("role", asking).unwrap_or(false)
}

/// What a follower's replica knows about the way of its log from the source.
pub struct Inflow {
    source: VolumeId,
    relay: Option<FollowerListing>,
}

impl Inflow {
    /// Returns `None` unless the answers are those of a follower.
    pub fn of(state: &SharedState, attachment: &Attachment, outlooks: &Outlooks) -> Option<Inflow> {
        let now = lease_clock();
        let source = outlooks.source(now).filter(|_| state.succession.is_follower())?;
        // A volume that has just been demoted may still have the last report of the time before it was promoted.
        let is_demoted = attachment.membership.source().is_none()
            || is_handed_over(attachment.volume, &attachment.membership);
        let relay = outlooks.followers(now).into_iter().find(|listing| {
            (listing.report.volume, listing.report.source) == (attachment.volume, source)
                && listing.may_write
                && (listing.is_current() || !is_demoted)
        });
        Some(Inflow { source, relay })
    }

    /// Returns why the follower gets no log.
    pub fn problem(&self) -> Option<String> {
        let reason = match &self.relay {
            Some(relay) if relay.is_current() => match relay.report.state {
                FollowerState::Streaming => return None,
                state => format!("{}: {}", state.name(), relay.report.message.replace('\n', " ")),
            },
            _ => "no relay is running: see quorumctl follower run".to_owned(),
        };
        Some(format!(
            "the follower gets no log from volume {}: {reason}",
            self.source
        ))
    }

    /// Returns the server that writes the log, while that arrives.
    pub fn writer(&self) -> Option<&SourceWriter> {
        let relay = self.relay.as_ref().filter(|_| self.problem().is_none())?;
        relay.report.writer.as_ref()
    }

    /// Returns the source's last known VDL.
    pub fn source_vdl(&self) -> Lsn {
        self.relay
            .as_ref()
            .map_or(Lsn::INVALID, |relay| relay.report.source_vdl)
    }

    /// Returns how far the follower is behind its source.
    pub fn lag(&self) -> Duration {
        self.relay.as_ref().map_or(Duration::ZERO, FollowerListing::lag)
    }
}
