//! A stand-in for the kubelets of three Nodes, one in each zone. A real kubelet would change settings of the whole machine.
//!
//! It runs each pod's command from the built programs, as the pod's user, in namespaces of its own. It enforces no limits of
//! resources and no seccomp profile, and has neither `kubectl exec` nor `kubectl port-forward`. A pod has one container, after any
//! init containers. Tokens of service accounts are not renewed.

mod container;
mod environment;
mod image;
mod logs;
mod nodes;
mod pod;
mod probes;
mod volumes;

pub use nodes::{Kubelet, Transition};
