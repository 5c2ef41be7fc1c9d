//! Transaction pooling, by one PgBouncer for each database that has pooled clients.
//!
//! ```text
//!  client ─▶ probe a server ─▶ SCRAM ─▶ PgBouncer ─▶ hold until a server accepts ─▶ SCRAM with the client's keys ─▶ copy bytes
//!           └──────── client ─────────┘              └────────────────────────── server ─────────────────────────────────────┘
//! ```
//!
//! The gateway is on both sides of PgBouncer, which knows neither roles nor addresses. It has one database for each [`pooler::Pool`].
//!
//! Invariant: a server has applied its access rules to a client's own address after that client arrived.
//! Invariant: clients share connections only if role, password and startup parameters are the same.
//! Invariant: PgBouncer sees no login of a pool fail that still has clients. It would refuse them all until the next one succeeds
//! (`check_fast_fail`, objects.c 1.18). Its `PAUSE` fails the logins in progress, so a pause shortens `server_lifetime` instead.

mod client;
mod pgbouncer;
mod pooler;
mod probe;
mod registry;
mod server;

pub use client::serve_client;
pub use registry::Poolers;
