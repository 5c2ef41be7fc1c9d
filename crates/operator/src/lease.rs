//! The Lease that lets one operator act at a time. No commit depends on it, because epochs decide who writes.
//!
//! Clocks are never compared: a Lease has expired when this process has seen it unchanged for its duration. The holder gives up
//! after two thirds of that.

use std::time::Duration;

use api::Problem;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::request::send;

const NAME: &str = "pg-quorum-operator";
const LEADER_LABEL: &str = "pg-quorum.internal/leader";
const CHECKPOINT_ANNOTATION: &str = "pg-quorum.internal/deletions-checkpoint";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The resource version up to which all deletions of databases have been handled. The Lease passes it to the next operator.
pub type Checkpoint = watch::Sender<Option<String>>;

/// Makes the operators' Service lead to this pod alone.
pub async fn label_leader(pods: Api<Pod>, own: &str) -> Result<(), Problem> {
    let label = async |name: &str, value: Option<&str>| {
        let patch = Patch::Merge(json!({"metadata": {"labels": {LEADER_LABEL: value}}}));
        send(pods.patch_metadata(name, &PatchParams::default(), &patch)).await
    };
    for former in send(pods.list_metadata(&ListParams::default().labels(LEADER_LABEL))).await? {
        // It may be gone by now.
        drop(label(&former.name_any(), None).await);
    }
    label(own, Some("true")).await.map(drop)
}

pub struct Leadership {
    leases: Api<Lease>,
    identity: String,
    duration: Duration,
    /// The time before the last successful request was sent.
    renewed_at: Instant,
    pub checkpoint: Checkpoint,
}

fn holder(lease: &Lease) -> Option<&str> {
    lease
        .spec
        .as_ref()?
        .holder_identity
        .as_deref()
        .filter(|holder| !holder.is_empty())
}

impl Leadership {
    /// Waits for the API server, and for the end of another holder.
    pub async fn acquire(leases: Api<Lease>, identity: String, duration: Duration) -> Leadership {
        let mut leadership = Leadership {
            leases,
            identity,
            duration,
            renewed_at: Instant::now(),
            checkpoint: Checkpoint::default(),
        };
        let (mut seen, mut logged) = ((None, Instant::now()), None);
        while let Err(problem) = leadership.try_acquire(&mut seen).await {
            if logged.as_ref() != Some(&problem) {
                tracing::info!("waiting for the Lease: {problem}");
            }
            logged = Some(problem);
            sleep(RETRY_INTERVAL).await;
        }
        tracing::info!(identity = %leadership.identity, "holding the Lease");
        leadership
    }

    async fn try_acquire(&mut self, (version, since): &mut (Option<String>, Instant)) -> Result<(), Problem> {
        let lease = self.read().await?;
        if *version != lease.resource_version() {
            (*version, *since) = (lease.resource_version(), Instant::now());
        }
        let seconds = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds);
        let duration = seconds.map_or(self.duration, |seconds| {
            Duration::from_secs(seconds.unsigned_abs().into())
        });
        if let Some(other) = self.other_holder(&lease)
            && since.elapsed() < duration
        {
            return Err(Problem::conflict(format!("{other} holds it")));
        }
        self.checkpoint
            .send_replace(lease.annotations().get(CHECKPOINT_ANNOTATION).cloned());
        self.write(lease).await
    }

    /// Renews the Lease until that fails. The process must then end.
    pub async fn keep(&mut self) -> anyhow::Error {
        let (mut checkpoint, interval) = (self.checkpoint.subscribe(), self.duration / 6);
        let mut pause = interval;
        loop {
            let _ = timeout(pause, checkpoint.changed()).await;
            // One request that stalls must leave time for others.
            let (deadline, began) = (self.renewed_at + self.duration * 2 / 3, Instant::now());
            match timeout_at(deadline.min(began + interval), self.renew()).await {
                Ok(Ok(None)) => {}
                Ok(Ok(Some(other))) => return anyhow::anyhow!("{other} has taken the Lease"),
                _ if Instant::now() >= deadline => return anyhow::anyhow!("cannot renew the Lease in time"),
                Ok(Err(problem)) => tracing::warn!("cannot renew the Lease: {problem}"),
                Err(_) => tracing::warn!("cannot renew the Lease: the Kubernetes API does not answer"),
            }
            pause = if self.renewed_at >= began {
                interval
            } else {
                interval / 10
            };
        }
    }

    /// Returns the new holder instead, if there is one.
    async fn renew(&mut self) -> Result<Option<String>, Problem> {
        let lease = self.read().await?;
        match self.other_holder(&lease) {
            None => self.write(lease).await.map(|()| None),
            other => Ok(other),
        }
    }

    /// Shortens the successor's wait to a second, in which this process ends.
    pub async fn release(mut self) {
        self.duration = Duration::from_secs(1);
        if !matches!(timeout(RELEASE_TIMEOUT, self.renew()).await, Ok(Ok(_))) {
            tracing::warn!("cannot release the Lease: the next operator waits until it expires");
        }
    }

    fn other_holder(&self, lease: &Lease) -> Option<String> {
        holder(lease)
            .filter(|holder| *holder != self.identity)
            .map(str::to_owned)
    }

    async fn read(&self) -> Result<Lease, Problem> {
        Ok(send(self.leases.get_opt(NAME)).await?.unwrap_or_default())
    }

    /// Fails if the Lease has changed since it was read.
    async fn write(&mut self, mut lease: Lease) -> Result<(), Problem> {
        let (began, now) = (Instant::now(), MicroTime(Timestamp::now()));
        let spec = lease.spec.get_or_insert_default();
        if spec.holder_identity.as_ref() != Some(&self.identity) {
            spec.holder_identity = Some(self.identity.clone());
            spec.acquire_time = Some(now.clone());
            spec.lease_transitions = Some(spec.lease_transitions.map_or(0, |count| count.saturating_add(1)));
        }
        spec.renew_time = Some(now);
        spec.lease_duration_seconds = Some(self.duration.as_secs_f64().ceil() as i32);
        lease.metadata.name = Some(NAME.to_owned());
        let checkpoint = self.checkpoint.borrow().clone();
        lease
            .annotations_mut()
            .extend(checkpoint.map(|version| (CHECKPOINT_ANNOTATION.to_owned(), version)));
        match lease.resource_version() {
            Some(_) => send(self.leases.replace(NAME, &PostParams::default(), &lease)).await?,
            None => send(self.leases.create(&PostParams::default(), &lease)).await?,
        };
        self.renewed_at = began;
        Ok(())
    }
}
