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

/// The readiness gate of a node's pod, which keeps the disruption budget used up while the node does not fully vote.
pub const VOTES_CONDITION: &str = "pg-quorum.internal/votes";
/// An annotation of the StatefulSets. Admission controllers may rewrite the image in their templates.
pub const IMAGE_ANNOTATION: &str = "pg-quorum.internal/image";
/// An annotation of the claims that may have data, which new keys could not serve.
pub const USED_ANNOTATION: &str = "pg-quorum.internal/used";

/// An annotation with the number of nodes for each zone that suffices. The chart refuses to remove nodes without it.
pub const SUFFICIENT_ANNOTATION: &str = "pg-quorum.internal/sufficient-nodes";
/// An annotation of the claims whose nodes the operator has drained. It leaves an administrator's drain alone.
pub const DRAINED_ANNOTATION: &str = "pg-quorum.internal/drained";
pub const OPERATOR_DEPLOYMENT: &str = "pg-quorum-operator";
pub const NODE_BUDGET: &str = "pg-quorum-storage";
/// The chart of 0.2.0 has this one, and `kubectl apply` leaves it behind. A pod with two budgets cannot be evicted.
pub const FORMER_NODE_BUDGET: &str = "pg-quorum-nodes";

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
