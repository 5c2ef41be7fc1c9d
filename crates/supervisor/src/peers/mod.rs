//! Supervisors in several regions, with the same keys and storage nodes. One of them leads.
//!
//! ```text
//!              leader                               standby
//!  API ──▶ service ──▶ driver ──▶ processes    API ──▶ forwarded to the leader
//!                         └───────── calls ──────────▶ processes
//! ```
//!
//! The leader decides for all databases, as a single supervisor does, and the others only run computes for it. No commit depends on
//! the election: a replica takes over without any supervisor, and epochs decide who writes.
//!
//! * `group`: this supervisor and the others, and its answers to their calls
//! * `peer`: one of the others
//! * `election`: the lock on the storage nodes that makes a supervisor the leader
//! * `driver`: the computes of all regions as one driver
//! * `tokens`: keeps the API's tokens equal
//! * `messages`: the calls. Supervisors are upgraded one by one, so new fields need defaults

mod driver;
mod election;
mod group;
mod messages;
mod peer;
mod tokens;

pub use driver::AllRegions;
pub use election::{Election, restart};
pub use group::{Group, Options};
pub use messages::PATH;
