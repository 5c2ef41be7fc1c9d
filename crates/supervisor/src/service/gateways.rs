//! The requests of gateways.

use std::time::Duration;

use agent::messages::Report;
use api::{Problem, Routes, Woken};
use tokio::time::{Instant, timeout};
use types::VolumeId;
use uuid::Uuid;

use super::Service;
use super::change::require_running;
use crate::record::Stage;

/// How long a request for routes waits for a change, and how often it checks for renewed credentials.
const POLL_TIMEOUT: Duration = Duration::from_secs(25);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const WAKE_TIMEOUT: Duration = Duration::from_secs(10);

impl Service {
    pub async fn routes(&self, known: Option<String>) -> Result<Routes, Problem> {
        self.load().await?;
        let (began, mut changes) = (Instant::now(), self.registry.subscribe());
        loop {
            let mut records = Vec::from_iter(self.all().iter().map(|database| database.record()));
            records.retain(|record| matches!(record.stage, Stage::Ready | Stage::Stopped));
            let routes = self.parts.keys.routes(&records).map_err(Problem::unavailable)?;
            if known.as_ref() != Some(&routes.version) || began.elapsed() >= POLL_TIMEOUT {
                return Ok(routes);
            }
            let _ = timeout(RENEWAL_INTERVAL, changes.changed()).await;
        }
    }

    pub(crate) fn knows_other_regions(&self) -> bool {
        self.parts.volumes.knows_other_regions()
    }

    pub async fn wake(&self, volume: Uuid) -> Result<Woken, Problem> {
        self.load().await?;
        let database = self.of_volume(VolumeId(volume));
        let database =
            database.ok_or_else(|| Problem::not_found(format!("volume {volume} is not a database")))?;
        require_running(&database.record())?;
        let (_demand, failures) = (database.writer_demand.add(), database.status.borrow().failures);
        let address = |report: &Report| {
            Some(Woken {
                host: report.host.clone().or_else(|| self.parts.compute_host.clone())?,
                port: report.port?,
            })
        };
        let woken = database.wait(WAKE_TIMEOUT, |status| match status.ready {
            Some(slot) => Some(address(&status.computes[&slot])),
            None => (status.failures > failures || !status.is_awake).then_some(None),
        });
        woken.await.flatten().ok_or_else(|| database.no_writer())
    }
}
