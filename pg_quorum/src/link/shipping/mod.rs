//! The writer's WAL on its way from `pg_wal` to the nodes.

pub mod local_wal;
mod renewal;
mod senders;
pub mod worker;
