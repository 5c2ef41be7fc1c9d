//! Lists the servers of a volume, and orders failovers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Problem;
use client::{LocatedVolume, ServerList};
use parking_lot::Mutex;
use quorum::succession::ServerReport;
use types::{ComputeId, VolumeId};

use super::Volumes;

/// How long to use the connections to a volume's members, which may be replaced.
const LIST_LIFETIME: Duration = Duration::from_mins(1);

/// The connections for the volumes whose servers were listed lately.
#[derive(Default)]
pub struct ServerLists(Mutex<BTreeMap<VolumeId, (Instant, Arc<ServerList>)>>);

impl ServerLists {
    pub fn expire(&self) {
        self.0
            .lock()
            .retain(|_, (since, _)| since.elapsed() < LIST_LIFETIME);
    }
}

impl Volumes {
    /// Returns the running servers. This keeps the volume's segments open.
    ///
    /// # Errors
    /// `unavailable` without a write quorum.
    pub async fn servers(&self, volume: VolumeId) -> Result<Vec<ServerReport>, Problem> {
        let lists = &self.0.server_lists.0;
        let known = lists.lock().get(&volume).cloned();
        let list = match known {
            Some((_, list)) => list,
            None => {
                let list = ServerList::locate(&self.config(Some(volume))?).await;
                let list = Arc::new(list.map_err(Problem::unavailable)?);
                lists.lock().insert(volume, (Instant::now(), Arc::clone(&list)));
                list
            }
        };
        let running = list.running().await;
        if running.is_err() {
            lists.lock().remove(&volume);
        }
        let running = running.map_err(Problem::unavailable)?;
        if running.source != self.source(volume).map(|source| source.volume) {
            // After a switchover, the next regular survey is seconds away.
            self.survey(Duration::ZERO).await?;
        }
        Ok(running.servers)
    }

    /// Whether a writer is listed. One that has just started has its lease first, so this waits a moment for its announcement.
    pub async fn has_writer(&self, volume: VolumeId) -> Result<bool, Problem> {
        const TIMEOUT: Duration = Duration::from_secs(3);
        const POLL: Duration = Duration::from_millis(100);
        let began = Instant::now();
        while self.servers(volume).await?.iter().all(ServerReport::is_replica) {
            if began.elapsed() >= TIMEOUT || self.source(volume).is_some() || !self.is_leased(volume).await? {
                return Ok(false);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(true)
    }

    /// Whether a writer may be running. Unlike [`Volumes::servers`], this opens no segment and needs no quorum of the members.
    ///
    /// # Errors
    /// `unavailable` unless most nodes answer.
    pub async fn is_leased(&self, volume: VolumeId) -> Result<bool, Problem> {
        let survey = self.survey(Duration::ZERO).await?;
        survey.check_answered()?;
        Ok(survey.located.get(&volume).is_some_and(LocatedVolume::is_leased))
    }

    /// Returns when the replica `to` has become the writer.
    ///
    /// # Errors
    /// `conflict` if it is not fit; `unavailable` if it is not running, or has not taken over within a minute.
    pub async fn failover(&self, volume: VolumeId, to: ComputeId) -> Result<(), Problem> {
        const TIMEOUT: Duration = Duration::from_mins(1);
        self.operate(Some(volume), async move |context| {
            operations::failover::hand_over(context, &to.to_string(), false, TIMEOUT)
                .await
                .map(drop)
        })
        .await
    }
}
