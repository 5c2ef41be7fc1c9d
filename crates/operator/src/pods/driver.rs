//! The operations on the computes of one namespace.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::jobs::messages::{JobReply, JobRequest};
use agent::messages::{Alteration, Order, Phase, Report, Setup, Spec, StartAs};
use agent::protocol::{ALTER_TIMEOUT, ORDER_TIMEOUT, Request};
use anyhow::Context;
use api::{Logs, Problem};
use async_trait::async_trait;
use futures::StreamExt;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher;
use kube::{Api, Client};
use parking_lot::Mutex;
use supervisor::decide::Slot;
use supervisor::driver::{Driver, Region};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use types::{PgMajor, VolumeId};

use super::Options;
use super::agents::Agents;
use super::budgets::Budgets;
use super::compute::Compute;
use super::inventory::Inventory;
use super::manifest::{Manifests, SELECTOR};
use super::requests::{ApiServer, Deletion};
use super::state::machine;
use super::turns::Turns;

const ADOPTION_TIMEOUT: Duration = Duration::from_mins(2);
/// The pause after a failure of the watch, and its longest duration. A start is not seen while the watch is broken.
const WATCH_RETRY: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT_S: u32 = 30;
/// The pause after a failed removal, which the supervisor repeats immediately.
const REMOVAL_RETRY: Duration = Duration::from_millis(500);
/// How long new pods avoid the machine of an unreachable one.
const AVOIDANCE: Duration = Duration::from_mins(2);
/// How much of the logs of its removed pods a database keeps.
const MAX_KEPT_LOG_BYTES: usize = 16 << 10;

pub struct Pods {
    api: ApiServer,
    agents: Arc<Agents>,
    manifests: Manifests,
    inventory: Arc<Mutex<Inventory>>,
    nodes_are_current: watch::Receiver<bool>,
    turns: Mutex<Turns>,
    budgets: Budgets,
    silent_machines: Mutex<BTreeMap<String, Instant>>,
    kept_logs: Mutex<BTreeMap<VolumeId, Vec<String>>>,
}

async fn follow_pods(api: Api<Pod>, inventory: Arc<Mutex<Inventory>>, listed: Arc<Notify>) {
    let config = watcher::Config::default()
        .labels(SELECTOR)
        .timeout(WATCH_TIMEOUT_S);
    let mut events = watcher(api, config).boxed();
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => {
                if matches!(event, watcher::Event::InitDone) {
                    listed.notify_one();
                }
                inventory.lock().apply(event);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot watch the computes' pods");
                sleep(WATCH_RETRY).await;
            }
        }
    }
}

impl Pods {
    /// Returns when the existing pods are known. Outdated ones are replaced only while `nodes_are_current`.
    ///
    /// # Errors
    /// The template or the keys cannot be used, or the pods cannot be listed.
    pub async fn adopt(
        client: Client,
        namespace: &str,
        options: Options,
        keys_dir: &Path,
        nodes_are_current: watch::Receiver<bool>,
    ) -> anyhow::Result<Pods> {
        let pods = Pods {
            api: ApiServer::new(client, namespace, options.compute_owner.clone()),
            agents: Arc::new(Agents::new(keys_dir)?),
            manifests: Manifests::new(options)?,
            inventory: Arc::default(),
            nodes_are_current,
            turns: Mutex::default(),
            budgets: Budgets::default(),
            silent_machines: Mutex::default(),
            kept_logs: Mutex::default(),
        };
        let listed = Arc::new(Notify::new());
        tokio::spawn(follow_pods(
            pods.api.pods.clone(),
            Arc::clone(&pods.inventory),
            Arc::clone(&listed),
        ));
        timeout(ADOPTION_TIMEOUT, listed.notified())
            .await
            .context("cannot list the computes' pods")?;
        Ok(pods)
    }

    fn compute(&self, volume: VolumeId, slot: Slot) -> Result<Arc<Compute>, Problem> {
        let found = self.inventory.lock().get(volume, slot);
        found.ok_or_else(|| Problem::unavailable("the compute has ended"))
    }

    fn computes_of(&self, volume: VolumeId) -> Vec<Arc<Compute>> {
        self.inventory.lock().of(volume)
    }

    async fn report(&self, compute: Arc<Compute>) -> (Slot, Report) {
        let is_outdated = compute.is_outdated(&self.manifests);
        // It may be waiting for an image or for resources that have been corrected since.
        if is_outdated && !compute.has_started() {
            compute.end(None);
        }
        compute.refresh(&self.agents).await;
        let report = Report {
            is_outdated,
            ..compute.report(Instant::now())
        };
        compute.resize_if_due(&report, &self.manifests.options, &self.api);
        if report.is_unreachable
            && let Some(machine) = machine(&compute.pod())
        {
            self.silent_machines
                .lock()
                .insert(machine.clone(), Instant::now());
        }
        (compute.slot, report)
    }

    /// Hides from the supervisor that computes are outdated, until it is time to replace them.
    fn pace_replacement(&self, volume: VolumeId, reports: &mut BTreeMap<Slot, Report>) {
        if reports.values().all(|report| !report.is_outdated) {
            return self.turns.lock().release(volume);
        }
        let is_deferred = self
            .computes_of(volume)
            .iter()
            .any(|compute| compute.defers_replacement());
        let (is_due, progress) = match *self.nodes_are_current.borrow() {
            _ if is_deferred => {
                self.turns.lock().release(volume);
                (false, "will be replaced in the maintenance window")
            }
            false => (false, "will be replaced after the storage nodes"),
            true if self.turns.lock().request(volume, Instant::now()) => (true, "are being replaced"),
            true => (false, "will be replaced after those of other databases"),
        };
        for report in reports.values_mut().filter(|report| report.is_outdated) {
            report.is_outdated = is_due;
            report.warnings.push(format!("outdated computes {progress}"));
        }
    }

    fn machines_to_avoid(&self) -> Vec<String> {
        let mut machines = self.silent_machines.lock();
        machines.retain(|_, at| at.elapsed() < AVOIDANCE);
        machines.keys().cloned().collect()
    }

    async fn discard(&self, compute: &Compute) -> Result<(), Problem> {
        self.api.delete(&compute.pod(), Deletion::Immediate).await?;
        self.inventory.lock().remove(compute);
        Ok(())
    }
}

#[async_trait]
impl Driver for Pods {
    fn majors(&self) -> Vec<PgMajor> {
        self.manifests
            .options
            .compute_image
            .iter()
            .map(|(major, _)| *major)
            .collect()
    }

    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    async fn reports(&self, volume: VolumeId) -> BTreeMap<Slot, Report> {
        let reports = self
            .computes_of(volume)
            .into_iter()
            .map(|compute| self.report(compute));
        let mut reports = BTreeMap::from_iter(join_all(reports).await);
        self.pace_replacement(volume, &mut reports);
        let wanted = self.computes_of(volume).iter().find_map(|it| it.needs_replicas());
        self.budgets.ensure(&self.api, volume, wanted);
        reports
    }

    fn has_outdated(&self, volume: VolumeId) -> bool {
        self.computes_of(volume)
            .iter()
            .any(|it| it.is_outdated(&self.manifests))
    }

    fn is_evicted(&self, volume: VolumeId, slot: Slot) -> bool {
        self.compute(volume, slot)
            .is_ok_and(|it| it.pod().metadata.deletion_timestamp.is_some())
    }

    async fn start(&self, slot: Slot, spec: &Spec, role: StartAs) -> Result<(), Problem> {
        self.start_with(slot, &spec.clone().into(), role).await
    }

    /// Without a choice, the scheduler spreads a database's pods.
    fn regions(&self) -> Vec<Region> {
        let region = |name: &String| Region {
            name: name.clone(),
            is_up: None,
            is_default: false,
        };
        self.manifests.options.zone.iter().map(region).collect()
    }

    async fn start_with(&self, slot: Slot, setup: &Setup, role: StartAs) -> Result<(), Problem> {
        let spec = &setup.spec;
        if self.compute(spec.volume, slot).is_ok() {
            return Err(Problem::conflict(format!("compute {} exists", spec.name)));
        }
        let pod = self
            .manifests
            .pod(slot, setup, role, &self.machines_to_avoid())
            .map_err(Problem::unavailable)?;
        let files = self.agents.secret_files(setup).map_err(Problem::unavailable)?;
        let created = self.api.create(pod, spec.volume, files).await?;
        let compute = self.inventory.lock().add(&created);
        compute
            .ok_or_else(|| Problem::unavailable("the new pod lacks its labels"))?
            .set_setup(setup);
        Ok(())
    }

    async fn configure(&self, slot: Slot, spec: &Spec) -> Result<(), Problem> {
        self.configure_with(slot, &spec.clone().into()).await
    }

    async fn configure_with(&self, slot: Slot, setup: &Setup) -> Result<(), Problem> {
        let compute = self.compute(setup.spec.volume, slot)?;
        compute.set_setup(setup);
        compute.refresh(&self.agents).await;
        match compute.undelivered_setup() {
            Some(_) => Err(Problem::unavailable("the agent gets the change when it answers")),
            None => Ok(()),
        }
    }

    async fn order(&self, volume: VolumeId, slot: Slot, order: Order) -> Result<(), Problem> {
        let compute = self.compute(volume, slot)?;
        let (pod, report) = (compute.pod(), compute.report(Instant::now()));
        match order {
            _ if report.phase == Phase::Ended => Ok(()),
            Order::Stop if report.is_unreachable || !compute.has_started() => {
                match pod.metadata.deletion_timestamp {
                    Some(_) => Ok(()),
                    None => self.api.delete(&pod, Deletion::Graceful).await,
                }
            }
            _ => {
                // Nothing stops while no pod could be created in its place.
                self.api.owner().await?;
                compute
                    .call(&self.agents, Request::Order(order), ORDER_TIMEOUT)
                    .await
                    .map(drop)
            }
        }
    }

    async fn kill(&self, volume: VolumeId, slot: Slot) -> Result<(), Problem> {
        let compute = self.compute(volume, slot)?;
        let problem = compute.report(Instant::now()).problem;
        self.api.delete(&compute.pod(), Deletion::Immediate).await?;
        let cause = problem.as_deref().unwrap_or("it made no progress");
        compute.end(Some(&format!("the operator has deleted it, because {cause}")));
        Ok(())
    }

    async fn remove(&self, volume: VolumeId, slot: Slot) -> Result<(), Problem> {
        let Ok(compute) = self.compute(volume, slot) else {
            return Ok(());
        };
        if compute.report(Instant::now()).phase != Phase::Ended {
            return Err(Problem::conflict("the compute has not ended"));
        }
        let last_lines = compute.log(&self.agents, Logs::DEFAULT_LINES as usize).await;
        if let Err(problem) = self.discard(&compute).await {
            sleep(REMOVAL_RETRY).await;
            return Err(problem);
        }
        let mut logs = self.kept_logs.lock();
        let kept = logs.entry(volume).or_default();
        kept.extend(last_lines.unwrap_or_default());
        agent::log::shorten(kept, MAX_KEPT_LOG_BYTES);
        Ok(())
    }

    async fn alter(
        &self,
        volume: VolumeId,
        slot: Slot,
        alteration: Alteration,
    ) -> Result<Vec<String>, Problem> {
        let (compute, request) = (self.compute(volume, slot)?, Request::Alter(alteration.clone()));
        Ok(alteration.pending_in(compute.call(&self.agents, request, ALTER_TIMEOUT).await?))
    }

    async fn job(&self, volume: VolumeId, slot: Slot, request: JobRequest) -> JobReply {
        self.compute(volume, slot)?
            .exchange(&self.agents, request, ORDER_TIMEOUT)
            .await?
    }

    /// The pods have equal shares, one after the other.
    async fn logs(&self, volume: VolumeId, lines: usize) -> Result<Vec<String>, Problem> {
        let computes = self.computes_of(volume);
        let shares = computes
            .iter()
            .map(|compute| compute.log(&self.agents, lines.div_ceil(computes.len())));
        let mut all = self.kept_logs.lock().get(&volume).cloned().unwrap_or_default();
        for share in join_all(shares).await {
            all.extend(share.unwrap_or_else(|problem| vec![problem.message]));
        }
        Ok(all.split_off(all.len().saturating_sub(lines)))
    }

    async fn forget(&self, volume: VolumeId) -> Result<(), Problem> {
        for compute in self.computes_of(volume) {
            self.discard(&compute).await?;
        }
        self.kept_logs.lock().remove(&volume);
        self.turns.lock().release(volume);
        self.budgets.ensure(&self.api, volume, None);
        self.api.set_budget(volume, false).await?;
        self.api.delete_secret(volume).await
    }
}
