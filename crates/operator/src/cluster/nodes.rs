//! Observes the storage nodes' pods and claims, and carries out the steps of `rollout`.
//!
//! Each round reads from the API server: a cache might still show a pod that the last round has evicted. Each change names the UID
//! that was read. While all pods are up to date and ready, a round writes nothing.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::ClientConfig;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams, Preconditions};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Options;
use super::objects::{IMAGE_ANNOTATION, USED_ANNOTATION, VOTES_CONDITION, claim_name, of_nodes, pod_name};
use super::rollout::{Node, Step, next_step};
use super::votes::Votes;

/// How long to pause between rounds, with and without work.
const BUSY_PAUSE: Duration = Duration::from_secs(2);
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// How long to wait for a round, which may include a name's first lookup.
const ROUND_TIMEOUT: Duration = Duration::from_secs(90);
/// How long to act on a survey. The client repeats an eviction that the disruption budget refuses.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Nodes {
    pub(super) sets: Api<StatefulSet>,
    pub(super) pods: Api<Pod>,
    pub(super) claims: Api<PersistentVolumeClaim>,
    pub(super) budgets: Api<PodDisruptionBudget>,
    pub(super) deployments: Api<Deployment>,
    pub(super) config: ClientConfig,
    pub(super) options: Options,
    /// The nodes that have a problem although their gate is open.
    pub(super) troubled_since: BTreeMap<String, Instant>,
    /// The last line about each topic.
    logged: BTreeMap<&'static str, Option<String>>,
    pub are_current: watch::Sender<bool>,
}

/// The objects of one round, by their names.
pub(super) struct Observed {
    pub sets: Vec<StatefulSet>,
    /// The StatefulSets' newest revisions.
    revisions: Vec<String>,
    /// Without those that are being deleted.
    pub pods: BTreeMap<String, Pod>,
    pub claims: BTreeMap<String, PersistentVolumeClaim>,
}

impl Nodes {
    pub fn new(client: Client, namespace: &str, config: ClientConfig, options: Options) -> Nodes {
        Nodes {
            sets: Api::namespaced(client.clone(), namespace),
            pods: Api::namespaced(client.clone(), namespace),
            budgets: Api::namespaced(client.clone(), namespace),
            deployments: Api::namespaced(client.clone(), namespace),
            claims: Api::namespaced(client, namespace),
            config,
            options,
            troubled_since: BTreeMap::new(),
            logged: BTreeMap::new(),
            are_current: watch::Sender::new(false),
        }
    }

    pub async fn run(mut self) -> Infallible {
        loop {
            let outcome = timeout(ROUND_TIMEOUT, self.round())
                .await
                .context("no answer in time")
                .flatten();
            let activity = outcome.unwrap_or_else(|error| Some(format!("waiting: {error:#}")));
            let is_done = activity.is_none();
            self.are_current
                .send_if_modified(|was_done| std::mem::replace(was_done, is_done) != is_done);
            self.log(
                "rollout",
                activity.or_else(|| Some("all are up to date and ready".to_owned())),
            );
            sleep(if is_done && self.troubled_since.is_empty() {
                IDLE_PAUSE
            } else {
                BUSY_PAUSE
            })
            .await;
        }
    }

    fn log(&mut self, topic: &'static str, line: Option<String>) {
        if self.logged.insert(topic, line.clone()).flatten() != line
            && let Some(line) = line
        {
            tracing::info!("storage nodes: {line}");
        }
    }

    /// Returns a description of the step, or `None` if nothing remains to be done.
    async fn round(&mut self) -> Result<Option<String>> {
        let observed = self.observe().await?;
        self.mark_claims(&observed).await?;
        let votes = Votes::survey(&self.config, |name| observed.has_disk(name)).await?;
        let mut names = Vec::from_iter(self.config.nodes.iter().map(|address| pod_name(address)));
        // A member may be on a node that has been removed from the chart.
        names.extend(votes.problems.keys().map(String::as_str));
        names.sort_unstable();
        names.dedup();
        let nodes = Vec::from_iter(names.iter().map(|name| observed.node(name, &votes)));
        self.guard(&nodes, &observed).await?;
        let removal = self.prepare_removal(&votes, &observed).await;
        self.log(
            "removal",
            removal.unwrap_or_else(|error| Some(format!("{error:#}"))),
        );
        let enlargement = self.enlarge_claims(&observed).await;
        self.log("claims", enlargement.err().map(|error| format!("{error:#}")));
        if nodes.iter().all(|node| observed.is_settled(&node.name)) {
            return Ok(None);
        }
        self.carry_out(next_step(&nodes), &observed).await
    }

    async fn observe(&self) -> Result<Observed> {
        let selector = of_nodes();
        let (sets, mut pods, claims) = tokio::try_join!(
            self.sets.list(&selector),
            self.pods.list(&selector),
            self.claims.list(&selector)
        )?;
        pods.items.retain(|pod| pod.metadata.deletion_timestamp.is_none());
        for pod in &pods {
            ensure!(
                pod.owner_references()
                    .iter()
                    .any(|owner| sets.iter().any(|set| set.name_any() == owner.name)),
                "no StatefulSet would create the pod {} again",
                pod.name_any()
            );
        }
        Ok(Observed {
            revisions: sets.iter().map(|set| self.revision(set)).collect::<Result<_>>()?,
            pods: by_name(pods.items),
            claims: by_name(claims.items),
            sets: sets.items,
        })
    }

    /// Helm does not change the operator and the StatefulSets at the same moment.
    fn revision(&self, set: &StatefulSet) -> Result<String> {
        let name = set.name_any();
        ensure!(
            set.annotations().get(IMAGE_ANNOTATION) == Some(&self.options.node_image),
            "the StatefulSet {name} does not have the image {}",
            self.options.node_image
        );
        let status = set
            .status
            .as_ref()
            .filter(|status| status.observed_generation == set.metadata.generation);
        status
            .and_then(|status| status.update_revision.clone())
            .with_context(|| format!("Kubernetes has not processed the StatefulSet {name} yet"))
    }

    async fn mark_claims(&self, observed: &Observed) -> Result<()> {
        for name in self
            .config
            .nodes
            .iter()
            .map(|address| claim_name(pod_name(address)))
        {
            if let Some(claim) = observed.claims.get(&name)
                && !claim.annotations().contains_key(USED_ANNOTATION)
            {
                let patch =
                    json!({"metadata": {"uid": claim.uid(), "annotations": {USED_ANNOTATION: "true"}}});
                self.claims
                    .patch(&name, &PatchParams::default(), &Patch::Merge(patch))
                    .await?;
            }
        }
        Ok(())
    }

    async fn carry_out(&self, step: Step<'_>, observed: &Observed) -> Result<Option<String>> {
        Ok(Some(match step {
            Step::Done => return Ok(None),
            Step::Wait { node, problem } => format!("waiting for {node}: {problem}"),
            Step::Evict(node) => {
                let eviction = EvictParams {
                    delete_options: Some(exactly(&observed.pods[node])),
                    ..EvictParams::default()
                };
                let evicted = timeout(EVICTION_TIMEOUT, self.pods.evict(node, &eviction)).await;
                match evicted.with_context(|| format!("the eviction of {node} has not been granted"))? {
                    Ok(_) => format!("replacing {node}, which is outdated"),
                    Err(kube::Error::Api(refusal)) => {
                        format!("waiting to replace {node}: {}", refusal.message)
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            Step::Delete(node) => {
                self.pods.delete(node, &exactly(&observed.pods[node])).await?;
                format!("replacing {node}, which is outdated and down")
            }
            Step::DeleteClaim(node) => {
                // The claim stays until its pod is gone, so the next round finishes an interrupted one.
                let claim = &observed.claims[&claim_name(node)];
                if claim.metadata.deletion_timestamp.is_none() {
                    self.claims.delete(&claim.name_any(), &exactly(claim)).await?;
                }
                if let Some(pod) = observed.pods.get(node) {
                    self.pods.delete(node, &exactly(pod)).await?;
                }
                format!("replacing the claim of {node}, whose persistent volume is lost")
            }
        }))
    }
}

impl Observed {
    pub fn has_disk(&self, name: &str) -> bool {
        let claim = self.claims.get(&claim_name(name));
        claim.is_some_and(|it| it.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some()))
    }

    fn is_settled(&self, name: &str) -> bool {
        self.pods.get(name).is_some_and(|pod| {
            !self.is_outdated(pod) && has_condition(pod, "Ready") && has_condition(pod, VOTES_CONDITION)
        })
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        pod.labels()
            .get("controller-revision-hash")
            .is_none_or(|revision| !self.revisions.contains(revision))
    }

    fn node(&self, name: &str, votes: &Votes) -> Node {
        let pod = self.pods.get(name);
        let phase = self
            .claims
            .get(&claim_name(name))
            .and_then(|claim| claim.status.as_ref()?.phase.as_deref());
        Node {
            name: name.to_owned(),
            is_outdated: pod.is_some_and(|pod| self.is_outdated(pod)),
            is_down: pod
                .is_none_or(|pod| votes.silent.contains(name) && !has_condition(pod, "ContainersReady")),
            is_claim_lost: phase == Some("Lost"),
            is_absent_spare: votes.spares.contains(name) && (pod.is_none() || votes.silent.contains(name)),
            problem: match pod {
                Some(_) => votes.problems.get(name).cloned(),
                None => Some("its pod is missing or being deleted".to_owned()),
            },
        }
    }
}

pub(super) fn has_condition(pod: &Pod, name: &str) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| &status.conditions).flatten();
    conditions.any(|condition| condition.type_ == name && condition.status == "True")
}

fn by_name<T: ResourceExt>(objects: Vec<T>) -> BTreeMap<String, T> {
    objects
        .into_iter()
        .map(|object| (object.name_any(), object))
        .collect()
}

/// Spares a later object with the same name.
fn exactly(object: &impl ResourceExt) -> DeleteParams {
    DeleteParams::default().preconditions(Preconditions {
        uid: object.uid(),
        resource_version: None,
    })
}
