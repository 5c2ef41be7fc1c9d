//! Lets Kubernetes evict one storage node at a time, and only while all others that have copies vote.
//!
//! Invariant: the budget is raised before a gate opens, and lowered only for a spare whose gate is closed.

use std::time::{Duration, Instant};

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{DeleteParams, Patch, PatchParams};
use kube::{Resource, ResourceExt};
use serde_json::json;

use super::nodes::{Nodes, Observed, has_condition};
use super::objects::{FORMER_NODE_BUDGET, NODE_BUDGET, VOTES_CONDITION};
use super::rollout::Node;

/// How long a problem must last before it closes a gate. Under load, some copy is behind at almost any moment.
const PATIENCE: Duration = Duration::from_secs(3);

impl Nodes {
    pub(super) async fn guard(&mut self, nodes: &[Node], observed: &Observed) -> Result<()> {
        let is_open = |node: &Node| {
            observed
                .pods
                .get(&node.name)
                .is_some_and(|pod| has_condition(pod, VOTES_CONDITION))
        };
        let counted = nodes.iter().filter(|node| !node.is_absent_spare || is_open(node));
        self.set_budget(counted.count().saturating_sub(1), observed)
            .await?;
        let earlier = std::mem::take(&mut self.troubled_since);
        for node in nodes {
            match (&node.problem, is_open(node)) {
                (None, false) => self.set_gate(&observed.pods[&node.name], None).await?,
                (Some(problem), true) => {
                    let since = earlier.get(&node.name).copied().unwrap_or_else(Instant::now);
                    self.troubled_since.insert(node.name.clone(), since);
                    if since.elapsed() >= PATIENCE {
                        self.set_gate(&observed.pods[&node.name], Some(problem)).await?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn set_gate(&self, pod: &Pod, problem: Option<&str>) -> Result<()> {
        let status = if problem.is_none() { "True" } else { "False" };
        let patch = json!({
            "metadata": {"uid": pod.uid()},
            "status": {"conditions": [{"type": VOTES_CONDITION, "status": status, "message": problem}]},
        });
        self.pods
            .patch_status(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch))
            .await?;
        Ok(())
    }

    /// The chart cannot have this budget, because a tool for GitOps would undo its changes.
    async fn set_budget(&self, available: usize, observed: &Observed) -> Result<()> {
        let wanted = Some(IntOrString::Int(available.try_into()?));
        let owners = Vec::from_iter(observed.sets.iter().filter_map(|set| set.owner_ref(&())));
        let stored = self.budgets.get_opt(NODE_BUDGET).await?;
        if stored.is_none_or(|it| {
            it.owner_references().len() != owners.len()
                || it.spec.and_then(|spec| spec.min_available) != wanted
        }) {
            self.budgets
                .delete_opt(FORMER_NODE_BUDGET, &DeleteParams::default())
                .await?;
            let labels =
                json!({"app.kubernetes.io/name": "pg-quorum", "app.kubernetes.io/component": "node"});
            let budget = json!({
                "apiVersion": "policy/v1",
                "kind": "PodDisruptionBudget",
                "metadata": {"name": NODE_BUDGET, "ownerReferences": owners},
                "spec": {"minAvailable": wanted, "selector": {"matchLabels": labels}},
            });
            let apply = PatchParams::apply(crate::request::FIELD_MANAGER).force();
            self.budgets
                .patch(NODE_BUDGET, &apply, &Patch::Apply(budget))
                .await?;
        }
        Ok(())
    }
}
