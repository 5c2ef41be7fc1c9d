//! The names and labels that the operator shares with the chart, and the form of its Secrets.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ListParams, ObjectMeta};

pub const KEYS_SECRET: &str = "pg-quorum-keys";
pub const NODE_SECRET: &str = "pg-quorum-node-tls";
pub const GATEWAY_SECRET: &str = "pg-quorum-gateway";
pub const ADMIN_SECRET: &str = "pg-quorum-admin";
pub const TOKENS_SECRET: &str = "pg-quorum-api-tokens";

/// The readiness gate of a node's pod, which keeps the disruption budget used up until the node has caught up.
pub const VOTES_CONDITION: &str = "pg-quorum.internal/votes";
/// An annotation of the StatefulSets. Admission controllers may rewrite the image in their templates.
pub const IMAGE_ANNOTATION: &str = "pg-quorum.internal/image";
/// An annotation of the claims that may have data, which new keys could not serve.
pub const USED_ANNOTATION: &str = "pg-quorum.internal/used";

/// The content of a Secret.
pub type Entries = BTreeMap<String, ByteString>;

/// Selects the StatefulSets, pods and claims of the storage nodes.
pub fn of_nodes() -> ListParams {
    ListParams::default().labels("app.kubernetes.io/name=pg-quorum,app.kubernetes.io/component=node")
}

/// Returns the first label of a node's address, which names both the pod and the node.
pub fn pod_name(address: &str) -> &str {
    address.split(['.', ':']).next().unwrap_or(address)
}

pub fn claim_name(pod: &str) -> String {
    format!("data-{pod}")
}

/// Returns a Secret without an owner, so that neither Helm nor the garbage collector removes it.
pub fn secret(name: &str, entries: Entries) -> Secret {
    let labels = [("name", "pg-quorum"), ("component", "keys")]
        .map(|(label, value)| (format!("app.kubernetes.io/{label}"), value.to_owned()));
    Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(labels.into()),
            ..ObjectMeta::default()
        },
        data: Some(entries),
        ..Secret::default()
    }
}
