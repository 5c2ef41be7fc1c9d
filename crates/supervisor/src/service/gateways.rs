//! The requests of gateways.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use agent::messages::Report;
use api::{EventKind, PoolOrders, PoolReport, Problem, Routes, Woken};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use types::VolumeId;
use uuid::Uuid;

use super::Service;
use super::change::require_running;
use crate::record::{Record, Stage};

/// How long a request for routes waits for a change, and how often it checks for renewed credentials.
const POLL_TIMEOUT: Duration = Duration::from_secs(25);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const WAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change of the allowed networks waits for the gateways.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long, a silent gateway counts as gone.
const GATEWAY_MEMORY: Duration = Duration::from_hours(24);

/// For each gateway by its name: when it last had the current routes, and their allowed networks.
pub(super) type Gateways = watch::Sender<BTreeMap<String, (Instant, BTreeMap<Uuid, Vec<String>>)>>;

impl Service {
    pub async fn routes(&self, known: Option<String>) -> Result<Routes, Problem> {
        self.routes_for("without a name", known).await
    }

    pub(crate) async fn routes_for(&self, gateway: &str, known: Option<String>) -> Result<Routes, Problem> {
        let mut is_noted = false;
        self.load().await?;
        let (began, mut changes) = (Instant::now(), self.registry.subscribe());
        loop {
            let mut records = Vec::from_iter(self.all().iter().map(|database| database.record()));
            records.retain(|record| matches!(record.stage, Stage::Ready | Stage::Stopped));
            let routes = self
                .parts
                .keys
                .routes_of(&records, |it| self.parts.generations(it).secrets);
            let routes = routes.map_err(Problem::unavailable)?;
            if known.as_ref() != Some(&routes.version) || began.elapsed() >= POLL_TIMEOUT {
                return Ok(routes);
            }
            if !std::mem::replace(&mut is_noted, true) {
                let networks = routes
                    .routes
                    .into_iter()
                    .map(|it| (it.volume, it.allowed_networks));
                self.gateways.send_modify(|all| {
                    all.retain(|_, (at, _)| at.elapsed() < GATEWAY_MEMORY);
                    all.insert(gateway.to_owned(), (began, networks.collect()));
                });
            }
            let _ = timeout(RENEWAL_INTERVAL, changes.changed()).await;
        }
    }

    /// Returns a warning for each gateway that is known to check other networks than the record's.
    pub(super) fn outdated_gateways(&self, record: &Record) -> Vec<String> {
        let (all, wanted) = (self.gateways.borrow(), &record.policy.allowed_networks);
        let outdated = all.iter().filter(|(_, (at, networks))| {
            at.elapsed() < GATEWAY_MEMORY
                && networks
                    .get(&record.volume.0)
                    .is_some_and(|known| known != wanted)
        });
        let warn = |(name, _)| {
            format!(
                "the gateway {name} has not fetched the allowed networks. If it still runs, it admits the former ones"
            )
        };
        outdated.map(warn).collect()
    }

    /// Waits a moment until there is no such gateway.
    pub(super) async fn await_gateways(&self, record: &Record) {
        let mut confirmations = self.gateways.subscribe();
        let confirmed = async {
            while !self.outdated_gateways(record).is_empty() && confirmations.changed().await.is_ok() {}
        };
        let _ = timeout(CONFIRMATION_TIMEOUT, confirmed).await;
    }

    pub(crate) async fn pool_orders(&self, report: PoolReport) -> PoolOrders {
        self.pools.exchange(report).await
    }

    pub(crate) fn other_gateway_hosts(&self) -> Vec<String> {
        self.parts
            .keys
            .gateway_hosts()
            .skip(1)
            .map(str::to_owned)
            .collect()
    }

    pub(crate) fn knows_other_regions(&self) -> bool {
        self.parts.volumes.knows_other_regions()
    }

    pub async fn wake(&self, volume: Uuid) -> Result<Woken, Problem> {
        self.wake_for(volume, None).await
    }

    pub(crate) async fn wake_for(&self, volume: Uuid, client: Option<IpAddr>) -> Result<Woken, Problem> {
        self.load().await?;
        let database = self.of_volume(VolumeId(volume));
        let database =
            database.ok_or_else(|| Problem::not_found(format!("volume {volume} is not a database")))?;
        require_running(&database.record())?;
        let cause = client.map_or_else(
            || "a client has connected".to_owned(),
            |it| format!("a client at {it} has connected"),
        );
        database.events.lock().expect(EventKind::Wake, cause);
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
