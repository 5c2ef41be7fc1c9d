//! Keeps the lease of the last run while a writer restarts. Syncing the local files comes before the new epoch, and may take
//! longer than that lease, after which a replica would take the volume.

use std::time::Duration;

use client::Announcer;
use pgdata::ComputeIdentity;
use quorum::succession::{Announcement, ServerReport, ServerState};
use tokio::task::JoinSet;

use super::report::Reporter;
use super::take::client_config;
use super::{AttachSettings, own_report};

/// How long to wait before the first renewal. Most restarts have their new epoch by then.
const DELAY: Duration = Duration::from_millis(200);
const LEASE: Duration = Duration::from_secs(3);
/// How long to renew the lease at most. After that, a replica is the quicker way to a writer.
const LONGEST: Duration = Duration::from_secs(10);

/// Renews the lease until the result is dropped. Segments that have promised a later epoch ignore this. Returns `None` if the
/// directory has not held the volume in its last run, or cannot be read, which the attach itself reports.
pub fn keep(settings: &AttachSettings, reporter: &Reporter) -> Option<JoinSet<()>> {
    let identity = ComputeIdentity::load(&settings.pgdata).ok()??;
    let last = pgdata::load_attachment(&settings.pgdata).ok()??;
    // A disk snapshot must not speak for its original.
    let is_owner = identity.compute == last.owner.compute && identity.is_in_same_place(&settings.pgdata);
    if settings.takes_over || !is_owner || identity.last_held_epoch != last.epoch.number {
        return None;
    }
    let transport = client_config(settings, &identity, reporter).ok()?.transport;
    let report = ServerReport {
        epoch: last.epoch.number,
        ..own_report(identity.compute, ServerState::Writer)
    };
    let renew = async move {
        tokio::time::sleep(DELAY).await;
        if let Ok(mut announcer) = Announcer::start(&last, Announcement { report, lease: LEASE }, transport) {
            loop {
                announcer.receive(LONGEST).await;
            }
        }
    };
    let mut task = JoinSet::new();
    task.spawn(async move { tokio::time::timeout(LONGEST, renew).await.unwrap_or_default() });
    Some(task)
}
