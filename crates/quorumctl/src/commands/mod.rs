//! One module for each command.

pub mod compute;
mod export;
pub mod failover;
pub mod node;
pub mod pki;
pub mod replica;
pub mod volume;
mod volumes;
pub mod wal;
