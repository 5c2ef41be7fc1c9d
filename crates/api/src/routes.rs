//! The messages for gateways.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::DatabaseName;

/// Everything that a gateway needs to work without the supervisor.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Routes {
    /// Changes whenever anything else does.
    pub version: String,
    pub nodes: Vec<String>,
    /// Absent if the nodes have no TLS.
    pub node_credentials: Option<NodeCredentials>,
    /// For gateways without a certificate of their own.
    pub certificate: KeyPair,
    /// The authority (PEM) of managed computes, whose certificates have the name `VOLUME.compute.invalid`.
    pub compute_authority: String,
    /// The host in URIs. If it is a DNS name, `NAME.host` selects a database.
    pub host: String,
    pub routes: Vec<Route>,
}

/// The routes as the API returns them. OpenAPI describes this under the name `Routes`.
#[doc(hidden)]
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct RegionRoutes {
    #[serde(flatten)]
    pub routes: Routes,
    /// Whether a database without a route may be in another region.
    #[serde(default)]
    pub knows_other_regions: bool,
    /// The number of the gateway's region, if computes run in several.
    pub own_region: Option<u32>,
    /// The hosts in URIs after the first.
    #[serde(default)]
    pub other_hosts: Vec<String>,
}

/// A certificate and its key, as PEM.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct KeyPair {
    pub certificate: String,
    pub key: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeCredentials {
    pub authority: String,
    pub client: KeyPair,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Route {
    pub name: DatabaseName,
    pub volume: Uuid,
    /// Signs the header for this database's servers: 64 hexadecimal digits.
    pub key: String,
    /// A token with the role `router`. Absent if the nodes have no TLS.
    pub token: Option<String>,
    pub allowed_networks: Vec<String>,
    pub ignored_roles: Vec<String>,
    pub is_managed: bool,
    pub is_stopped: bool,
}

/// The address of a writer that accepted connections a moment ago. For a follower, it is that of a replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Woken {
    pub host: String,
    pub port: u16,
}
