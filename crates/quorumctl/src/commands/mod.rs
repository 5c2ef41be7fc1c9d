//! One module for each command.

mod clone;
pub mod compute;
mod export;
pub mod failover;
pub mod heal;
pub mod node;
pub mod pki;
mod replace;
pub mod replica;
mod upgrade;
pub mod volume;
mod volumes;
pub mod wal;
