//! Runs the relay of each follower on the nodes, even if it is not a database, or sleeps, or is stopped.
//!
//! Each has a thread, so that a follower that catches up delays no wake. If another relay holds the volume, this one stands by.

use std::collections::BTreeMap;
use std::time::Duration;

use api::Problem;
use client::{HeldVolume, Relay};
use tokio::sync::{Mutex, oneshot};
use types::{SourceVolume, VolumeId};

use super::Volumes;
use crate::record::Stage;

/// How often to check for relays that have ended, and to renew their credentials.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Relays(Mutex<BTreeMap<VolumeId, Running>>);

/// Dropping this stops the relay.
struct Running {
    stop: oneshot::Sender<()>,
    /// Closed when the relay has ended, and has given up its lease.
    ended: oneshot::Sender<()>,
}

impl Relays {
    /// Returns when this supervisor does not hold the volume. The relay starts again unless the database is being deleted.
    pub async fn stop(&self, volume: VolumeId) {
        let running = self.0.lock().await.remove(&volume);
        if let Some(Running { stop, mut ended }) = running {
            drop(stop);
            ended.closed().await;
        }
    }
}

impl Volumes {
    /// Runs forever.
    pub async fn keep_relaying(self) {
        let (mut sources, mut problems) = (self.watch_sources(), BTreeMap::new());
        loop {
            let _ = tokio::time::timeout(INTERVAL, sources.changed()).await;
            let mut running = self.0.relays.0.lock().await;
            let mut followers = sources.borrow().clone();
            followers.retain(|volume, _| !self.is_being_deleted(*volume));
            // A relay also ends by itself, when its volume follows another source.
            running.retain(|volume, it| followers.contains_key(volume) && !it.ended.is_closed());
            let earlier = std::mem::take(&mut problems);
            for (volume, source) in followers {
                if let Err(problem) = self.keep_relay(volume, &source, &mut running) {
                    if earlier.get(&volume) != Some(&problem) {
                        tracing::warn!(%volume, "cannot run the relay: {problem}");
                    }
                    problems.insert(volume, problem);
                }
            }
        }
    }

    fn is_being_deleted(&self, volume: VolumeId) -> bool {
        let catalog = self.catalog();
        catalog.deleted.contains(&volume)
            || catalog
                .get(volume)
                .is_some_and(|record| record.stage == Stage::Deleting)
    }

    fn keep_relay(
        &self,
        volume: VolumeId,
        source: &SourceVolume,
        running: &mut BTreeMap<VolumeId, Running>,
    ) -> Result<(), Problem> {
        // This also renews the files of a running relay's credentials.
        let (follower, source) = (self.config(Some(volume))?, self.source_config(source)?);
        if running.contains_key(&volume) {
            return Ok(());
        }
        let relay = Relay {
            follower,
            source,
            owner: HeldVolume::owner(format!(
                "the relay of quorum-supervisor (process {})",
                std::process::id()
            )),
            replace_after: Some(self.0.options.replace_after),
        };
        let started = spawn(relay, volume).map_err(Problem::unavailable)?;
        running.insert(volume, started);
        Ok(())
    }
}

fn spawn(relay: Relay, volume: VolumeId) -> std::io::Result<Running> {
    let ((stop, stopped), (ended, alive)) = (oneshot::channel(), oneshot::channel());
    std::thread::Builder::new()
        .name("relay".to_owned())
        .spawn(move || {
            let log = |line: &str| tracing::info!(%volume, "relay: {}", line.escape_debug());
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(relay.run(async { stopped.await.unwrap_or(()) }, &log)),
                Err(error) => tracing::warn!(%volume, "cannot run the relay: {error}"),
            }
            drop(alive);
        })?;
    Ok(Running { stop, ended })
}
