//! Marks the nodes that are to be removed as draining, and tells the chart when they are empty. Also enlarges the claims.
//!
//! Invariant: while the annotation is there, the nodes beyond its number have no copy, and take none.

use std::fmt::Debug;

use anyhow::{Context, Result};
use client::NodeAdmin;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::nodes::{Nodes, Observed};
use super::objects::{DRAINED_ANNOTATION, OPERATOR_DEPLOYMENT, SUFFICIENT_ANNOTATION, claim_name, pod_name};
use super::votes::Votes;
use crate::pods::parse_quantity;

async fn annotate<T>(api: &Api<T>, object: &T, key: &str, value: Option<&str>) -> Result<()>
where
    T: Resource + Clone + DeserializeOwned + Debug,
{
    if object.annotations().get(key).map(String::as_str) != value {
        let patch = json!({"metadata": {"uid": object.uid(), "annotations": {key: value}}});
        api.patch(&object.name_any(), &PatchParams::default(), &Patch::Merge(patch))
            .await?;
    }
    Ok(())
}

impl Nodes {
    fn is_leaving(&self, name: &str) -> bool {
        let ordinal = name.rsplit('-').next().and_then(|it| it.parse::<u32>().ok());
        ordinal
            .zip(self.options.kept_nodes_per_zone)
            .is_some_and(|(ordinal, kept)| ordinal >= kept)
    }

    /// Returns the progress, unless there is nothing to tell.
    pub(super) async fn prepare_removal(&self, votes: &Votes, observed: &Observed) -> Result<Option<String>> {
        let names = || self.config.nodes.iter().map(|address| pod_name(address));
        let is_empty = |name: &str| {
            let takes_none = votes.silent.contains(name) || votes.draining.contains(name);
            takes_none && votes.spares.contains(name) && !votes.with_segments.contains(name)
        };
        let leaving = Vec::from_iter(names().filter(|name| self.is_leaving(name)));
        let occupied = Vec::from_iter(leaving.iter().copied().filter(|name| !is_empty(name)));
        let sufficient = self.options.kept_nodes_per_zone.filter(|_| occupied.is_empty());
        let sufficient = sufficient.map(|count| count.to_string());
        let note = sufficient.as_deref();
        for name in names() {
            if let Some(claim) = observed.claims.get(&claim_name(name)) {
                let note = note.filter(|_| self.is_leaving(name));
                annotate(&self.claims, claim, SUFFICIENT_ANNOTATION, note).await?;
            }
        }
        if let Some(operator) = self.deployments.get_opt(OPERATOR_DEPLOYMENT).await? {
            annotate(&self.deployments, &operator, SUFFICIENT_ANNOTATION, note).await?;
        }
        for set in &observed.sets {
            annotate(&self.sets, set, SUFFICIENT_ANNOTATION, note).await?;
        }
        for (address, name) in self.config.nodes.iter().zip(names()) {
            let claim = observed.claims.get(&claim_name(name));
            let Some(claim) = claim.filter(|_| !votes.silent.contains(name)) else {
                continue;
            };
            let set_draining = async |is_draining| {
                let node = NodeAdmin::new(address, &self.config.transport)?;
                let outcome = node.set_draining(is_draining).await;
                outcome.with_context(|| format!("cannot drain {name}"))
            };
            if self.is_leaving(name) && !votes.draining.contains(name) {
                annotate(&self.claims, claim, DRAINED_ANNOTATION, Some("true")).await?;
                set_draining(true).await?;
            } else if !self.is_leaving(name) && claim.annotations().contains_key(DRAINED_ANNOTATION) {
                set_draining(false).await?;
                annotate(&self.claims, claim, DRAINED_ANNOTATION, None).await?;
            }
        }
        Ok(match sufficient {
            _ if leaving.is_empty() => None,
            Some(count) => Some(format!("nodes.perZone can be lowered to {count}")),
            None => Some(format!("emptying {}", occupied.join(", "))),
        })
    }

    /// A claim cannot shrink, nor grow before it is bound.
    pub(super) async fn enlarge_claims(&self, observed: &Observed) -> Result<()> {
        let Some(wanted) = &self.options.node_disk else {
            return Ok(());
        };
        for node in self.config.nodes.iter().map(|address| pod_name(address)) {
            let name = claim_name(node);
            let requests = observed
                .claims
                .get(&name)
                .and_then(|it| it.spec.as_ref()?.resources.as_ref()?.requests.as_ref());
            let present = requests.and_then(|it| parse_quantity(&it.get("storage")?.0));
            if observed.has_disk(node) && present < parse_quantity(wanted) {
                let patch = Patch::Merge(json!({"spec": {"resources": {"requests": {"storage": wanted}}}}));
                let patched = self.claims.patch(&name, &PatchParams::default(), &patch).await;
                patched.with_context(|| format!("cannot enlarge {name}"))?;
            }
        }
        Ok(())
    }
}
