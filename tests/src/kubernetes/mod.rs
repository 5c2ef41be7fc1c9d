//! A real Kubernetes control plane without Nodes, in namespaces that have no route out. Functions without `try_` panic if they fail.
//!
//! ```text
//!   10.200.0.1      the test, the API server, and DNS for cluster.local
//!   10.96.0.0/16    Services, which the test's network namespace translates
//!   10.244.0.0/16   pods; a kubelet's test adds their routes
//! ```

mod api;
mod control_plane;
mod isolation;
mod services;
mod tools;

pub use api::{Api, Objects, has_condition, list, text};
pub use control_plane::{ControlPlane, NAMESPACE};
pub use isolation::{API_SERVICE, HOST, enter_command, ip, isolated, resolver_configuration};
pub use tools::{decode_base64, run_with_input};
