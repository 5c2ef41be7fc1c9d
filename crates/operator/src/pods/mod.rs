//! Computes as plain pods. The API server's list decides which computes exist, and their agents report their state. Silence of
//! either never ends a compute: only the supervisor's decision does.
//!
//! * `driver`: the operations on computes
//! * `inventory`: the pods that exist, from a watch
//! * `compute`: one pod and its agent
//! * `state`: the meaning of a pod's status
//! * `manifest`: the description of a new pod
//! * `sizing`: requests that follow use
//! * `agents`: certificates for agents, and connections to them
//! * `budgets`: a disruption budget for each database that has replicas
//! * `requests`: requests to the API server
//! * `turns`: limits how many databases replace their computes at a time
//! * `options`: the flags

mod agents;
mod budgets;
mod compute;
mod driver;
mod inventory;
mod manifest;
mod options;
mod requests;
mod sizing;
mod state;
#[cfg(test)]
mod tests;
mod turns;

pub use driver::Pods;
pub use options::Options;
pub use sizing::parse_quantity;
