//! The configuration of a client: where the nodes are, which volume to use, how long to wait.

use std::time::Duration;

use tls::{Expiry, Tls};
use token::TokenFile;
use types::{Membership, VolumeId};

/// The nodes' addresses, and how to reach them.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// `host:port` of each node. Spare nodes may be among them.
    pub nodes: Vec<String>,
    /// The volume to use. `None`: the only one that the nodes keep.
    pub volume: Option<VolumeId>,
    pub transport: Transport,
}

/// How to reach the nodes.
#[derive(Clone, Debug, Default)]
pub struct Transport {
    pub timeouts: Timeouts,
    /// `None` for unencrypted connections.
    pub tls: Option<Tls>,
    /// Sent with every request. Requires TLS.
    pub token: Option<TokenFile>,
}

impl Transport {
    /// Returns when the certificate, the authority and the token expire.
    pub fn expiries(&self) -> Vec<Expiry> {
        let token = self.token.as_ref().and_then(|token| {
            Some(Expiry {
                credential: format!("the token in {}", token.path().display()),
                at: token.claims().ok()?.expires.unix_timestamp(),
            })
        });
        self.tls.iter().flat_map(Tls::expiries).chain(token).collect()
    }
}

/// The client's timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// For opening a TCP and HTTP/2 connection, after the name lookup.
    pub connect: Duration,
    /// For one request and its answer.
    pub request: Duration,
    /// For finding enough nodes to begin with. Progress is reported in the meantime.
    pub quorum: Duration,
    /// For any progress of a node during an import or while reading an image.
    pub stall: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            connect: Duration::from_secs(2),
            request: Duration::from_secs(5),
            quorum: Duration::from_secs(60),
            stall: Duration::from_secs(30),
        }
    }
}

/// Why a configuration cannot be used.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum ConfigError {
    #[error("no nodes configured: expected their addresses as host:port,host:port,…")]
    NoNodes,
    #[error("invalid address \"{0}\": expected host:port, such as 10.0.0.1:7101")]
    BadAddress(String),
    #[error("address {0} is listed twice")]
    Repeated(String),
    #[error("a token cannot be sent unencrypted: configure the certificates for TLS as well")]
    TokenInTheClear,
}

impl ClientConfig {
    /// Creates a configuration from addresses that are separated by commas, blanks or line breaks.
    ///
    /// # Errors
    /// If the list is empty, an item is not `host:port`, or an address is listed twice.
    pub fn parse(nodes: &str) -> Result<ClientConfig, ConfigError> {
        let mut addresses: Vec<String> = Vec::new();
        for address in input::split_addresses(nodes) {
            check_address(address)?;
            if addresses.iter().any(|other| other == address) {
                return Err(ConfigError::Repeated(address.to_owned()));
            }
            addresses.push(address.to_owned());
        }
        if addresses.is_empty() {
            return Err(ConfigError::NoNodes);
        }
        Ok(ClientConfig {
            nodes: addresses,
            volume: None,
            transport: Transport::default(),
        })
    }

    /// Adds the addresses of the members, which may have replaced the configured nodes.
    #[must_use]
    pub fn with_members(mut self, membership: &Membership) -> ClientConfig {
        for member in membership.all_members() {
            if !self.nodes.contains(&member.address) {
                self.nodes.push(member.address.clone());
            }
        }
        self
    }
}

fn check_address(address: &str) -> Result<(), ConfigError> {
    let bad = || ConfigError::BadAddress(address.to_owned());
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    let port: u16 = port.parse().map_err(|_| bad())?;
    let is_ipv6 = host.starts_with('[') && host.ends_with(']');
    let is_plain = !host.is_empty() && !host.contains([':', '/', '@', ' ']);
    if port == 0 || !(is_ipv6 || is_plain) {
        return Err(bad());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_addresses_is_taken_apart_and_checked() {
        let config = ClientConfig::parse("127.0.0.1:7101, node-2:7102,[::1]:7103").unwrap();
        assert_eq!(config.nodes, ["127.0.0.1:7101", "node-2:7102", "[::1]:7103"]);
        let error = |text: &str| ClientConfig::parse(text).unwrap_err();
        assert_eq!(error(" ,"), ConfigError::NoNodes);
        assert_eq!(error("a:1,a:1"), ConfigError::Repeated("a:1".into()));
        for bad in ["a", "a:", "a:0", ":1", "::1:7", "http://a:1", "a:70000"] {
            assert_eq!(error(bad), ConfigError::BadAddress(bad.into()));
        }
    }
}
