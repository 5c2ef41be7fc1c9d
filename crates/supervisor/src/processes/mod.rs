//! Computes as processes of this machine. Each is an agent, which outlives the supervisor.
//!
//! The supervisor may be root, and a database's superuser can run any program under its computes' account. So the supervisor
//! signals only processes that it has started itself, and lets `quorum-agent` do all work inside a home.
//!
//! * `driver`: the operations on computes
//! * `compute`: one agent
//! * `caches`: the homes that are kept for the next wake
//! * `files`: the layout of the data directory
//! * `account`, `accounts`: run programs under a compute's account, and give each database its own
//! * `cgroups`: limits for CPU, memory and processes
//! * `disk`: the free space, and the supervisor's reserve
//! * `installations`: finds PostgreSQL
//! * `stop`: stops all computes without a supervisor

mod account;
mod accounts;
mod caches;
mod cgroups;
mod compute;
mod disk;
mod driver;
mod files;
mod installations;
mod stop;

pub(crate) use disk::release_reserve;
pub use driver::{Options, Processes};
pub use stop::stop_all;
