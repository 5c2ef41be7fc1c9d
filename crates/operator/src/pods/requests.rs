//! Requests to the API server. One that has failed may still take effect; the watch then shows it.

use std::collections::BTreeMap;

use api::Problem;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use types::VolumeId;

use super::manifest::{CONTAINER, VOLUME_LABEL, secret_name};
use super::sizing::Resources;
use crate::request::FIELD_MANAGER;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    /// The pod stays listed until its kubelet has ended it.
    Graceful,
    /// Does not wait for the kubelet, whose machine may be dead. If the server still runs, the next epoch fences it.
    Immediate,
}

#[derive(Clone)]
pub struct ApiServer {
    pub pods: Api<Pod>,
    secrets: Api<Secret>,
    budgets: Api<PodDisruptionBudget>,
    config_maps: Api<ConfigMap>,
    owner: String,
}

async fn attempt<T>(action: &str, request: impl Future<Output = kube::Result<T>>) -> Result<T, Problem> {
    let outcome = crate::request::send(request).await;
    outcome.map_err(|problem| Problem::unavailable(format!("cannot {action}: {problem}")))
}

impl ApiServer {
    pub fn new(client: Client, namespace: &str, owner: String) -> ApiServer {
        ApiServer {
            pods: Api::namespaced(client.clone(), namespace),
            secrets: Api::namespaced(client.clone(), namespace),
            budgets: Api::namespaced(client.clone(), namespace),
            config_maps: Api::namespaced(client, namespace),
            owner,
        }
    }

    /// Is read for each pod, because Kubernetes would delete one that names a former UID.
    pub async fn owner(&self) -> Result<ConfigMap, Problem> {
        attempt(
            "read the owner of the computes",
            self.config_maps.get(&self.owner),
        )
        .await
    }

    /// Writes the volume's Secret, and then creates the pod that mounts it.
    pub async fn create(
        &self,
        mut pod: Pod,
        volume: VolumeId,
        files: BTreeMap<String, ByteString>,
    ) -> Result<Pod, Problem> {
        let (name, owner) = (secret_name(volume), self.owner().await?);
        pod.owner_references_mut().extend(owner.controller_owner_ref(&()));
        let secret = Patch::Apply(Secret {
            metadata: ObjectMeta {
                name: Some(name.clone()),
                owner_references: pod.metadata.owner_references.clone(),
                ..ObjectMeta::default()
            },
            data: Some(files),
            ..Secret::default()
        });
        let apply = PatchParams::apply(FIELD_MANAGER).force();
        attempt(
            "write the computes' Secret",
            self.secrets.patch(&name, &apply, &secret),
        )
        .await?;
        attempt("create the pod", self.pods.create(&PostParams::default(), &pod)).await
    }

    /// Leaves a later pod of the same name alone.
    pub async fn delete(&self, pod: &Pod, deletion: Deletion) -> Result<(), Problem> {
        let params = DeleteParams {
            grace_period_seconds: (deletion == Deletion::Immediate).then_some(0),
            preconditions: Some(Preconditions {
                uid: pod.uid(),
                resource_version: None,
            }),
            ..DeleteParams::default()
        };
        let request = async {
            match self.pods.delete_opt(&pod.name_any(), &params).await {
                Err(kube::Error::Api(status)) if status.is_conflict() => Ok(()),
                outcome => outcome.map(drop),
            }
        };
        attempt("delete the pod", request).await
    }

    pub async fn delete_secret(&self, volume: VolumeId) -> Result<(), Problem> {
        let (name, params) = (secret_name(volume), DeleteParams::default());
        attempt(
            "delete the computes' Secret",
            self.secrets.delete_opt(&name, &params),
        )
        .await
        .map(drop)
    }

    /// The budget has the name of the Secret.
    pub async fn set_budget(&self, volume: VolumeId, is_wanted: bool) -> Result<(), Problem> {
        let (name, action) = (secret_name(volume), "write the computes' disruption budget");
        match (attempt(action, self.budgets.get_opt(&name)).await?, is_wanted) {
            (Some(_), false) => attempt(action, self.budgets.delete_opt(&name, &DeleteParams::default()))
                .await
                .map(drop),
            (None, true) => {
                let budget = Patch::Apply(json!({
                    "apiVersion": "policy/v1",
                    "kind": "PodDisruptionBudget",
                    "metadata": { "name": name, "ownerReferences": [self.owner().await?.owner_ref(&())] },
                    "spec": {
                        "minAvailable": 1,
                        "unhealthyPodEvictionPolicy": "AlwaysAllow",
                        "selector": { "matchLabels": { VOLUME_LABEL: volume.to_string() } },
                    },
                }));
                attempt(
                    action,
                    self.budgets
                        .patch(&name, &PatchParams::apply(FIELD_MANAGER).force(), &budget),
                )
                .await
                .map(drop)
            }
            _ => Ok(()),
        }
    }

    pub async fn resize(&self, pod: &Pod, resources: Resources) -> Result<(), Problem> {
        let (name, params) = (pod.name_any(), PatchParams::default());
        let patch = Patch::Strategic(json!({
            "metadata": { "uid": pod.uid() },
            "spec": { "containers": [{ "name": CONTAINER, "resources": resources.to_json() }] },
        }));
        attempt("resize the pod", self.pods.patch_resize(&name, &params, &patch))
            .await
            .map(drop)
    }
}
