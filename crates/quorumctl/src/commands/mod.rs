//! One module for each command.

pub mod archive;
mod clone;
pub mod compute;
pub mod database;
pub mod doctor;
mod export;
pub mod failover;
pub mod follower;
pub mod heal;
pub mod node;
pub mod pki;
mod quota;
mod rebuild;
mod rename;
pub mod replica;
mod settings;
mod shares;
mod split;
mod upgrade;
pub mod volume;
mod volumes;
pub mod wal;
