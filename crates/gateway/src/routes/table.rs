//! Decides which database a client means, and whether it may connect.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use api::{DatabaseName, POOL_SUFFIX, READER_SUFFIX};
use ipnet::IpNet;
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsConnector;
use types::VolumeId;

use crate::encryption::{certified_key, verifying_connector};
use crate::protocol::{Refusal, sqlstate};

/// Its password is on every compute, and its access rule precedes those of the users.
const REPLICATION_ROLE: &[u8] = b"quorum_replica";
const NAMING_HINT: &str = "Connect as ROLE.NAME, or as ROLE.NAME-ro for a reader, with ~pool after either for a pool. \"quorumctl database list\" shows the names.";

/// One version of the routes, ready for use.
pub struct Table {
    pub source: api::RegionRoutes,
    pub certificate: Arc<CertifiedKey>,
    routes: HashMap<DatabaseName, Arc<Route>>,
}

pub struct Route {
    pub name: DatabaseName,
    pub volume: VolumeId,
    pub key: proxy_header::Key,
    pub token: Option<String>,
    pub is_managed: bool,
    /// Verifies the certificates of managed computes.
    pub connector: TlsConnector,
    is_stopped: bool,
    allowed_networks: Vec<IpNet>,
    ignored_roles: Vec<String>,
}

/// The facts by which a client is routed.
pub struct Request {
    pub address: IpAddr,
    /// From TLS (SNI), in lower case.
    pub server_name: Option<String>,
    pub user: Vec<u8>,
}

pub struct Destination {
    pub route: Arc<Route>,
    /// The user without the database's name.
    pub role: Vec<u8>,
    pub is_reader: bool,
    pub is_pooled: bool,
}

impl Destination {
    /// Whether this client must leave a sleeping database alone.
    pub fn is_ignored(&self) -> bool {
        self.route.is_managed
            && self
                .route
                .ignored_roles
                .iter()
                .any(|role| role.as_bytes() == self.role)
    }
}

impl Route {
    fn new(route: &api::Route, connector: &TlsConnector) -> Result<Route> {
        let networks = route
            .allowed_networks
            .iter()
            .map(|network| api::parse_network(network));
        Ok(Route {
            name: route.name.clone(),
            volume: VolumeId(route.volume),
            key: proxy_header::Key::parse(&route.key)?,
            token: route.token.clone(),
            is_managed: route.is_managed,
            connector: connector.clone(),
            is_stopped: route.is_stopped,
            allowed_networks: networks.collect::<Result<_, _>>()?,
            ignored_roles: route.ignored_roles.clone(),
        })
    }

    fn admit(&self, address: IpAddr) -> Result<(), Refusal> {
        let (name, networks, address) = (&self.name, &self.allowed_networks, address.to_canonical());
        if !networks.is_empty() && !networks.iter().any(|network| network.contains(&address)) {
            let message = format!("database \"{name}\" does not allow connections from {address}");
            return Err(
                Refusal::new(sqlstate::INVALID_AUTHORIZATION, message).with_hint(format!(
                    "Name this network and all others in \"quorumctl database set {name} --allow\"."
                )),
            );
        }
        if self.is_stopped {
            return Err(Refusal::new(
                sqlstate::CANNOT_CONNECT_NOW,
                format!("database \"{name}\" is stopped"),
            )
            .with_hint(format!("Run \"quorumctl database start {name}\".")));
        }
        Ok(())
    }
}

impl Table {
    /// Leaves out invalid routes, so that one database does not block the others.
    pub fn new(source: api::RegionRoutes) -> Result<Table> {
        let connector =
            verifying_connector(&source.routes.compute_authority).context("invalid authority of computes")?;
        let certificate =
            certified_key(&source.routes.certificate).context("invalid certificate for gateways")?;
        let mut routes = HashMap::new();
        for route in &source.routes.routes {
            match Route::new(route, &connector) {
                Ok(route) => drop(routes.insert(route.name.clone(), Arc::new(route))),
                Err(error) => tracing::warn!("ignoring the route of {}: {error:#}", route.name),
            }
        }
        Ok(Table {
            source,
            certificate,
            routes,
        })
    }

    pub fn has_several(&self) -> bool {
        self.routes.len() > 1
    }

    pub fn route_of(&self, volume: VolumeId) -> Option<&Route> {
        self.routes
            .values()
            .map(Arc::as_ref)
            .find(|route| route.volume == volume)
    }

    pub fn resolve(&self, request: &Request) -> Result<Destination, Refusal> {
        let by_host = request
            .server_name
            .as_deref()
            .and_then(|host| self.split_host(host));
        let (endpoint, role) = match (by_host, split_user(&request.user)) {
            (Some(host), Some((user, role))) if host.name == user.name => {
                let is_reader = host.is_reader || user.is_reader;
                (Endpoint { is_reader, ..user }, role)
            }
            // The host may be that of one gateway among several.
            (Some(host), Some(user)) if !self.routes.contains_key(&host.name) => user,
            (Some(host), _) => (host, &request.user[..]),
            (None, Some(user)) => user,
            (None, None) => {
                let message =
                    "the user name does not end in a database's name: expected one such as app.shop";
                return Err(Refusal::new(sqlstate::INVALID_AUTHORIZATION, message).with_hint(NAMING_HINT));
            }
        };
        let route = self.routes.get(&endpoint.name).ok_or_else(|| {
            let message = format!("database \"{}\" does not exist at this gateway", endpoint.name);
            // Only this code makes libpq try the next host of a URI.
            let code = match self.source.knows_other_regions {
                true => sqlstate::CANNOT_CONNECT_NOW,
                false => sqlstate::UNKNOWN_DATABASE,
            };
            Refusal::new(code, message).with_hint(NAMING_HINT)
        })?;
        route.admit(request.address)?;
        if route.is_managed && role == REPLICATION_ROLE {
            let message = "this role is reserved for the database's replicas";
            return Err(Refusal::new(sqlstate::INVALID_AUTHORIZATION, message));
        }
        Ok(Destination {
            route: Arc::clone(route),
            role: role.to_vec(),
            is_reader: endpoint.is_reader,
            is_pooled: endpoint.is_pooled,
        })
    }

    fn split_host(&self, host: &str) -> Option<Endpoint> {
        let (label, domain) = host.trim_end_matches('.').split_once('.')?;
        let mut hosts = self.source.other_hosts.iter().chain([&self.source.routes.host]);
        Endpoint::parse(label)
            .filter(|_| hosts.any(|host| domain.eq_ignore_ascii_case(host.trim_end_matches('.'))))
    }
}

/// `NAME` or `NAME-ro`, and in a user name also either with `~pool`.
struct Endpoint {
    name: DatabaseName,
    is_reader: bool,
    is_pooled: bool,
}

impl Endpoint {
    fn parse(text: &str) -> Option<Endpoint> {
        let pooled = text.strip_suffix(POOL_SUFFIX);
        let text = pooled.unwrap_or(text);
        let stem = text.strip_suffix(READER_SUFFIX);
        Some(Endpoint {
            name: stem.unwrap_or(text).parse().ok()?,
            is_reader: stem.is_some(),
            is_pooled: pooled.is_some(),
        })
    }
}

/// Splits at the last dot, because only roles may have dots.
fn split_user(user: &[u8]) -> Option<(Endpoint, &[u8])> {
    let dot = user
        .iter()
        .rposition(|byte| *byte == b'.')
        .filter(|dot| *dot > 0)?;
    Some((
        Endpoint::parse(str::from_utf8(&user[dot + 1..]).ok()?)?,
        &user[..dot],
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::encryption::self_signed;

    fn table() -> Table {
        let route = |name: &str| api::Route {
            name: name.parse().unwrap(),
            volume: VolumeId::random().0,
            key: "ab".repeat(32),
            token: None,
            allowed_networks: vec!["10.0.0.0/8".into(), "fd00::/8".into()],
            ignored_roles: Vec::new(),
            is_managed: true,
            is_stopped: name == "off",
        };
        let certificate = self_signed().unwrap();
        let routes = api::Routes {
            version: "1".into(),
            nodes: Vec::new(),
            node_credentials: None,
            compute_authority: certificate.certificate.clone(),
            certificate,
            host: "DB.example".into(),
            routes: ["shop", "blog", "off"].map(route).into(),
        };
        Table::new(api::RegionRoutes {
            routes,
            knows_other_regions: false,
            own_region: None,
            other_hosts: vec!["west.example".into()],
        })
        .unwrap()
    }

    fn outcome(address: &str, host: &str, user: &str) -> String {
        let request = Request {
            address: address.parse().unwrap(),
            server_name: Some(host.into()),
            user: user.into(),
        };
        match table().resolve(&request) {
            Ok(found) => {
                let verb = if found.is_reader { "reads" } else { "writes" };
                let pool = if found.is_pooled { ", pooled" } else { "" };
                format!("{} {verb} {}{pool}", found.role.escape_ascii(), found.route.name)
            }
            Err(refusal) => refusal.sqlstate.into(),
        }
    }

    #[test]
    fn the_host_names_the_database_or_else_the_user_does() {
        for (host, user, expected) in [
            ("db.example", "app.shop", "app writes shop"),
            ("db.example", "a.blog.shop-ro", "a.blog reads shop"),
            ("shop.db.example", "app.blog", "app.blog writes shop"),
            ("shop-ro.db.example.", "app", "app reads shop"),
            ("shop-ro.db.example", "app.shop", "app reads shop"),
            ("shop.db.example", "app.shop-ro", "app reads shop"),
            ("gateway2.db.example", "app.shop", "app writes shop"),
            ("shop.elsewhere", "app.blog", "app writes blog"),
            ("db.example", "app.shop~pool", "app writes shop, pooled"),
            ("shop-ro.db.example", "app.shop~pool", "app reads shop, pooled"),
            ("db.example", "a~pool.shop-ro~pool", "a~pool reads shop, pooled"),
            ("none.db.example", "app", "3D000"),
            ("db.example", "app", "28000"),
            ("db.example", ".shop", "28000"),
            ("db.example", "app.off", "57P03"),
        ] {
            assert_eq!(outcome("10.0.0.1", host, user), expected, "{user} at {host}");
        }
    }

    #[test]
    fn networks_apply_to_both_versions_of_ip() {
        for allowed in ["::ffff:10.1.2.3", "fd00::1"] {
            assert_eq!(outcome(allowed, "", "app.shop"), "app writes shop");
        }
        for refused in ["11.0.0.1", "::1"] {
            assert_eq!(outcome(refused, "", "app.shop"), "28000");
        }
    }

    proptest! {
        #[test]
        fn any_role_is_recovered_from_its_user(role in prop::collection::vec(1..=255u8, 1..64)) {
            let user = [&role[..], b".shop"].concat();
            prop_assert_eq!(split_user(&user).unwrap().1, role);
        }
    }
}
