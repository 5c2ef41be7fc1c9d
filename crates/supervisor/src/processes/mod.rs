//! Computes as processes of this machine. Each is an agent, which outlives the supervisor.
//!
//! The supervisor may be root, and a database's superuser can run any program under the computes' account. So the supervisor
//! signals only processes that it has started itself, and lets `quorum-agent` do all work inside a home.
//!
//! * `driver`: the operations on computes
//! * `compute`: one agent
//! * `caches`: the homes that are kept for the next wake
//! * `files`: the layout of the data directory
//! * `account`: runs programs under the computes' account
//! * `cgroups`: limits for CPU and memory
//! * `installations`: finds PostgreSQL
//! * `stop`: stops all computes without a supervisor

mod account;
mod caches;
mod cgroups;
mod compute;
mod driver;
mod files;
mod installations;
mod stop;

pub use driver::{Options, Processes};
pub use stop::stop_all;
