//! Maintains what the chart has installed. All state is in Kubernetes and on the nodes, so any step may be repeated.
//!
//! * `handle`: the options, and the tasks
//! * `keys`: the authorities and keys, in a Secret that outlives the chart
//! * `certificates`: the Secrets that are derived from them, and their renewal
//! * `api_tokens`: the API's further tokens, in a Secret
//! * `objects`: the chart's names and labels
//! * `nodes`: observes the storage nodes' pods, and carries out the steps
//! * `disruptions`: the nodes' readiness gates and their disruption budget
//! * `capacity`: empties nodes for their removal, and enlarges claims
//! * `votes`: whether a node's copies vote
//! * `rollout`: which pod to replace next; no I/O

mod api_tokens;
mod capacity;
mod certificates;
mod disruptions;
mod handle;
mod keys;
mod nodes;
mod objects;
mod rollout;
mod votes;

pub use api_tokens::ApiTokens;
pub use handle::{Cluster, Options};
