//! Makes the supervisor's databases match the resources, and reports their state in the resources.
//!
//! ```text
//!  dispatch ──▶ worker ──▶ apply ──▶ settings, operations: to the supervisor's Service
//!  (caches)     (a name)    ▲ └────▶ deletions
//!                 │         └─────── requests      the HTTP API writes a resource, and applies it
//!                 └──▶ secret, report              to the API server
//! ```
//!
//! Invariant: the caches only decide when to look. Each change of a database follows a new read of its resource, in the name's turn.
//!
//! Invariant: all progress is in the volume's record, so the operator may be killed at any point, and needs no disk.

mod apply;
mod deletions;
mod dispatch;
mod expiry;
mod history;
mod operations;
mod report;
mod requests;
mod secret;
mod settings;
mod worker;

pub use dispatch::Reconciler;
pub use requests::Requests;
