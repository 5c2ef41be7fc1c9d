//! One pod and its agent.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent::messages::{Phase, Report, Setup};
use agent::pod::launch::POSTGRES_PORT;
use agent::pod::wire::{Addressed, PodRequest, PodSetup, receive, send};
use agent::protocol::{Reply, Request, SetupRequest};
use api::Problem;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use supervisor::decide::Slot;
use tokio::time::timeout;
use types::VolumeId;

use super::Options;
use super::agents::{Agents, Connection};
use super::manifest::Manifests;
use super::requests::ApiServer;
use super::sizing::{Gauge, Resources};
use super::state::{PodState, resize_obstacle};

/// How long to wait for a report before using the last one. The request goes on.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an agent may be silent before it counts as unreachable.
pub const MAX_SILENCE: Duration = Duration::from_secs(10);
const LOG_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a kubelet may ignore a new pod. Kubernetes itself leaves it on a dead machine for five minutes.
pub const ASSIGNMENT_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a pod may wait before the report mentions it. Failures of its network or its mounts are not in its status.
const SLOW_CREATION: Duration = Duration::from_mins(3);

pub struct Compute {
    pub volume: VolumeId,
    pub slot: Slot,
    pub uid: String,
    name: String,
    seen: Mutex<Seen>,
    idle_connection: Mutex<Option<Connection>>,
    /// Held while a report is requested.
    polling: Arc<tokio::sync::Mutex<()>>,
}

struct Seen {
    pod: Arc<Pod>,
    state: PodState,
    state_since: Instant,
    report: Report,
    /// The time of the first request for a report that is still unanswered.
    silent_since: Option<Instant>,
    poll_failure: Option<Problem>,
    /// `None` in an adopted pod, until the supervisor has configured it.
    setup: Option<Setup>,
    has_agent_setup: bool,
    gauge: Gauge,
    is_resize_due: bool,
    resize_failure: Option<Problem>,
}

impl Compute {
    pub fn new(volume: VolumeId, slot: Slot, pod: Pod) -> Compute {
        Compute {
            volume,
            slot,
            uid: pod.uid().unwrap_or_default(),
            name: pod.name_any(),
            seen: Mutex::new(Seen {
                state: PodState::of(&pod),
                state_since: Instant::now(),
                pod: Arc::new(pod),
                report: Report::default(),
                silent_since: None,
                poll_failure: None,
                setup: None,
                has_agent_setup: false,
                gauge: Gauge::default(),
                is_resize_due: false,
                resize_failure: None,
            }),
            idle_connection: Mutex::default(),
            polling: Arc::default(),
        }
    }

    pub fn pod(&self) -> Arc<Pod> {
        Arc::clone(&self.seen.lock().pod)
    }

    pub fn observe(&self, mut pod: Pod) {
        pod.metadata.managed_fields = None;
        let (mut seen, state) = (self.seen.lock(), PodState::of(&pod));
        seen.pod = Arc::new(pod);
        // A kubelet that has restarted may report a running container as waiting.
        let is_step_back = matches!(
            (&seen.state, &state),
            (PodState::Ended(_), _) | (PodState::Running(_), PodState::Waiting(_) | PodState::Assigned)
        );
        if seen.state != state && !is_step_back {
            (seen.state, seen.state_since) = (state, Instant::now());
        }
    }

    /// Records that the pod is gone.
    pub fn end(&self, problem: Option<&str>) {
        let mut seen = self.seen.lock();
        if !matches!(seen.state, PodState::Ended(Some(_))) {
            seen.state = PodState::Ended(problem.map(str::to_owned));
        }
    }

    pub fn has_started(&self) -> bool {
        matches!(self.seen.lock().state, PodState::Running(_) | PodState::Ended(_))
    }

    /// The next poll delivers it.
    pub fn set_setup(&self, setup: &Setup) {
        let mut seen = self.seen.lock();
        if seen.setup.as_ref() != Some(setup) {
            seen.is_resize_due |= seen
                .setup
                .as_ref()
                .is_some_and(|old| old.spec.policy != setup.spec.policy);
            (seen.setup, seen.has_agent_setup) = (Some(setup.clone()), false);
        }
    }

    pub fn is_outdated(&self, manifests: &Manifests) -> bool {
        let (has_started, seen) = (self.has_started(), self.seen.lock());
        seen.setup
            .as_ref()
            .is_some_and(|setup| manifests.is_outdated(&seen.pod, &setup.spec, has_started))
    }

    /// Returns `None` until the supervisor has configured it.
    pub fn needs_replicas(&self) -> Option<bool> {
        Some(self.seen.lock().setup.as_ref()?.spec.policy.replicas.min > 0)
    }

    pub fn defers_replacement(&self) -> bool {
        self.seen
            .lock()
            .setup
            .as_ref()
            .is_some_and(|setup| setup.defers_replacement)
    }

    /// Returns the agent's last report, with the facts that only Kubernetes and the driver know.
    pub fn report(&self, now: Instant) -> Report {
        let (seen, name) = (self.seen.lock(), &self.name);
        let mut report = Report {
            port: Some(POSTGRES_PORT),
            ..seen.report.clone()
        };
        let mut obstacle = None;
        match &seen.state {
            _ if report.phase == Phase::Ended => {}
            PodState::Ended(reason) => report.end(
                reason
                    .as_ref()
                    .map(|reason| format!("pod {name} has ended: {reason}")),
            ),
            PodState::Assigned if now - seen.state_since >= ASSIGNMENT_TIMEOUT => {
                report.end(Some(format!("the machine of pod {name} has not started it")));
            }
            PodState::Waiting(None) if now - seen.state_since >= SLOW_CREATION => {
                obstacle = Some(format!("pod {name} has not started: see its events"));
            }
            PodState::Assigned | PodState::Waiting(None) => {}
            PodState::Waiting(Some(reason)) => obstacle = Some(format!("pod {name} is waiting: {reason}")),
            PodState::Running(_) if seen.silent_since.is_some_and(|since| now - since >= MAX_SILENCE) => {
                report.is_unreachable = true;
                if report.phase != Phase::Stopping {
                    report.phase = Phase::Starting;
                }
                obstacle = seen.poll_failure.as_ref().map(Problem::to_string);
            }
            PodState::Running(address) => {
                report.host = Some(address.to_string());
                let pending =
                    resize_obstacle(&seen.pod).map(|reason| format!("its resize is pending: {reason}"));
                let refusal = seen.poll_failure.iter().filter(|_| seen.silent_since.is_none());
                let warnings = refusal
                    .chain(&seen.resize_failure)
                    .map(Problem::to_string)
                    .chain(pending);
                report
                    .warnings
                    .extend(warnings.map(|warning| format!("pod {name}: {warning}")));
            }
        }
        report.warnings.extend(obstacle.clone());
        report.problem = obstacle.or(report.problem);
        report
    }

    /// Asks for a new report. Does not wait for an agent that is known to be silent.
    pub async fn refresh(self: &Arc<Self>, agents: &Arc<Agents>) {
        if matches!(self.seen.lock().state, PodState::Running(_))
            && let Ok(polling) = Arc::clone(&self.polling).try_lock_owned()
        {
            let silent_since = *self.seen.lock().silent_since.get_or_insert_with(Instant::now);
            let (compute, agents) = (Arc::clone(self), Arc::clone(agents));
            let task = tokio::spawn(async move {
                let failure = compute.poll(&agents).await.err();
                compute.seen.lock().poll_failure = failure;
                drop(polling);
            });
            let _ = timeout(REPORT_TIMEOUT.saturating_sub(silent_since.elapsed()), task).await;
        }
    }

    async fn poll(&self, agents: &Agents) -> Result<(), Problem> {
        self.call(agents, Request::Report, MAX_SILENCE).await?;
        if let Some(setup) = self.undelivered_setup() {
            let request = PodSetup::Compute(SetupRequest::Configure(Box::new(setup.clone())));
            self.exchange::<Reply>(agents, request, MAX_SILENCE).await??;
            let mut seen = self.seen.lock();
            seen.has_agent_setup = seen.setup == Some(setup);
        }
        Ok(())
    }

    pub fn undelivered_setup(&self) -> Option<Setup> {
        let seen = self.seen.lock();
        seen.setup.as_ref().filter(|_| !seen.has_agent_setup).cloned()
    }

    pub async fn call(&self, agents: &Agents, request: Request, limit: Duration) -> Reply {
        let request = PodRequest::Compute(Box::new(request));
        let report = self.exchange::<Reply>(agents, request, limit).await??;
        let mut seen = self.seen.lock();
        seen.silent_since = None;
        // A slow report may arrive after the reply to a later order.
        if !matches!(seen.report.phase, Phase::Stopping | Phase::Ended) || report.phase == Phase::Ended {
            seen.report = report.clone();
        }
        Ok(report)
    }

    pub async fn log(&self, agents: &Agents, lines: usize) -> Result<Vec<String>, Problem> {
        self.exchange(agents, PodRequest::Log(lines), LOG_TIMEOUT).await
    }

    pub async fn exchange<T: DeserializeOwned>(
        &self,
        agents: &Agents,
        request: impl serde::Serialize,
        limit: Duration,
    ) -> Result<T, Problem> {
        let (name, pod_uid) = (&self.name, self.uid.clone());
        let PodState::Running(address) = self.seen.lock().state else {
            return Err(Problem::unavailable(format!("pod {name} is not running")));
        };
        // A connection is put back only after its reply, so no request gets the reply to another.
        let idle = self.idle_connection.lock().take();
        let exchange = async {
            let mut connection = match idle {
                Some(connection) => connection,
                None => agents.connect(address, self.volume).await?,
            };
            send(&mut connection, &Addressed { pod_uid, request }).await?;
            let reply = receive(&mut connection).await?;
            *self.idle_connection.lock() = Some(connection);
            io::Result::Ok(reply)
        };
        let reply = timeout(limit, exchange)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        reply.map_err(|error| {
            Problem::unavailable(format!("the agent of pod {name} does not answer: {error}"))
        })
    }

    /// Resizes the pod in the background, after each interval and after a change of the policy.
    pub fn resize_if_due(self: &Arc<Self>, report: &Report, options: &Options, api: &ApiServer) {
        let (interval, mut seen) = (options.compute_resize_interval.0, self.seen.lock());
        if interval.is_zero() || !matches!(report.phase, Phase::Writer | Phase::Replica) {
            return;
        }
        let has_measured = seen.gauge.record(Instant::now(), report, interval);
        let has_new_policy = std::mem::take(&mut seen.is_resize_due);
        if (has_measured || has_new_policy)
            && let (Some(Setup { spec, .. }), Some(current)) = (&seen.setup, Resources::of(&seen.pod))
        {
            let used = seen.gauge.consumption(current);
            let wanted = current.following(used, &spec.policy, options.compute_cpu_limit);
            if wanted == current {
                seen.resize_failure = None;
                return;
            }
            let (compute, api) = (Arc::clone(self), api.clone());
            tokio::spawn(async move {
                let failure = api.resize(&compute.pod(), wanted).await.err();
                let earlier = std::mem::replace(&mut compute.seen.lock().resize_failure, failure.clone());
                if let (None, Some(problem)) = (earlier, failure) {
                    tracing::warn!(pod = compute.name, "{problem}");
                }
            });
        }
    }
}
