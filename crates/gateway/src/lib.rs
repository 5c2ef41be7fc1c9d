//! One address for the writers and readers of all databases.
//!
//! ```text
//!  client ─▶ TLS, startup packet ─▶ route ─▶ hold until a server accepts ─▶ copy bytes
//!                                     ▲         ▲            ▲
//!                                supervisor   nodes:      supervisor:
//!                                 and disk    who runs    wake
//! ```
//!
//! * `protocol`: the few messages of PostgreSQL that the gateway reads or writes. No I/O
//! * `routes`: the supervisor's list of databases
//! * `databases`: the servers of the databases that have clients
//! * `session`: one client's connection, on one thread
//! * `pool`: pooled clients, and the PgBouncer between them and the servers
//!
//! Invariant: a wrong choice of server costs only time. The server checks its own role, and epochs fence its commits.
//! Invariant: a client without a pool sees the bytes of at most one server. Nothing after a startup packet is sent twice.

mod databases;
mod encryption;
mod limits;
mod metrics;
mod options;
mod pool;
mod protocol;
mod routes;
mod scram;
mod serve;
mod session;

pub use options::Options;
pub use serve::serve;
