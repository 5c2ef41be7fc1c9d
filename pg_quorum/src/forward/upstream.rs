//! The writer to which this replica forwards.

use std::fmt;

use crate::shared;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// `None` if the writer does not listen on TCP.
    pub host: Option<String>,
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Some(host) => write!(formatter, "host {host}, port {}", self.port),
            None => write!(formatter, "port {}", self.port),
        }
    }
}

/// Returns the address of the current writer, if there is one.
pub fn address() -> Option<Address> {
    let (host, port) = shared::state().writer_address()?;
    Some(Address { host, port })
}

/// Whether a replica is taking the volume over.
pub fn is_claimed() -> bool {
    let servers = shared::state().succession.servers();
    servers.iter().any(|server| server.claim.is_some())
}

/// Whether this replica replays the log that a server of this volume writes.
pub fn is_acceptable(volume: &str) -> bool {
    shared::state().is_writers_volume(volume)
}
