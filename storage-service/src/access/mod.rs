//! Access control for the node's services: a request needs a certificate or a token that permits it.
//!
//! ```text
//!   certificate (TLS)      a node's: may read any volume and act as a peer, but not write
//!                          a compute's, or none: may do what its token permits
//!   token                  volume, role, expiry
//! ```
//! A database's superuser can read the token of a supervised compute. So that token neither deletes the volume, nor
//! saves a tool's value, nor makes the volume a follower or a copy. A rotation ends it.
//!
//! Without token keys, any client that can connect may read and write; only the peer service refuses a compute's
//! certificate. With token keys, each gRPC call is checked twice: here, before it reaches a service, for a valid token or
//! a node's certificate; then by the service, which knows what the request does, through its [`Grant`]. A stream checks
//! its grant repeatedly, and so ends when its token expires or its key is withdrawn.
//! An Append stream is not a gRPC call: its grant is checked before it gets a thread, and with every message.
//! Neither is a snapshot stream, which only a peer may open.
//!
//! Refusals are gRPC errors (`unauthenticated`, `permission_denied`). They are counted, and logged at most once a
//! second.

mod generations;
mod refusals;
mod servers;

use std::fmt;
use std::sync::Arc;

use quorum::succession::ServerReport;
use quorum::values::DatabaseRecord;
use time::OffsetDateTime;
use tls::{Caller, Peer};
use token::{Claims, Role, TokenKeys};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status};
use types::{Membership, NodeName, VolumeId};

pub use refusals::Refusals;
pub use servers::{SeenServer, SeenServers};

/// The prefix of a token in the `authorization` header.
const SCHEME: &str = "Bearer ";
pub(crate) const ONLY_SERVING: &str = "the token of a supervised compute only permits running its server";

/// The kind of access to a volume that a request needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Right {
    Read,
    Write,
    /// See its members and servers, but no content.
    Locate,
}

/// A node's access rules, and its count of refusals.
#[derive(Debug)]
pub struct Access {
    node: NodeName,
    keys: Option<TokenKeys>,
    pub refusals: Refusals,
    pub servers: SeenServers,
    pub(crate) generations: generations::Generations,
}

/// The permissions of a request, kept among its extensions.
#[derive(Clone)]
pub struct Grant {
    access: Arc<Access>,
    caller: Option<Caller>,
    token: Option<MetadataValue<Ascii>>,
    /// As the caller states it.
    certificate_expires_at: Option<i64>,
}

impl Access {
    /// If `keys` is `None`, no tokens are required.
    pub fn new(node: NodeName, keys: Option<TokenKeys>) -> Access {
        Access {
            node,
            keys,
            refusals: Refusals::default(),
            servers: SeenServers::default(),
            generations: generations::Generations::default(),
        }
    }

    /// Refuses a request that has no permission at all. Attaches its [`Grant`] to any other.
    ///
    /// # Errors
    /// `unauthenticated`.
    #[allow(clippy::result_large_err)] // tonic's interceptors return it
    pub fn admit(self: &Arc<Access>, mut request: Request<()>) -> Result<Request<()>, Status> {
        let grant = Grant {
            access: Arc::clone(self),
            caller: request.extensions().get::<Caller>().copied(),
            token: request.metadata().get("authorization").cloned(),
            certificate_expires_at: request
                .metadata()
                .get(proto::CERTIFICATE_EXPIRY_HEADER)
                .and_then(|value| value.to_str().ok()?.parse().ok()),
        };
        grant.check(None)?;
        request.extensions_mut().insert(grant);
        Ok(request)
    }

    /// Checks whether the caller of a stream that is not a gRPC request may act as a peer.
    ///
    /// # Errors
    /// `unauthenticated` or `permission_denied`.
    #[allow(clippy::result_large_err)] // the services' error
    pub fn admit_peer(self: &Arc<Access>, caller: Caller) -> Result<(), Status> {
        let grant = self.grant(caller, None);
        grant.is_peer()?;
        grant.check(None)
    }

    /// Returns the permissions of a stream that is not a gRPC request.
    pub fn grant(self: &Arc<Access>, caller: Caller, token: Option<&str>) -> Grant {
        let without_token = Grant {
            access: Arc::clone(self),
            caller: Some(caller),
            token: None,
            certificate_expires_at: None,
        };
        without_token.with_token(token)
    }
}

/// The reason for a refusal.
enum Denial {
    Unauthenticated(String),
    NotPermitted(String),
}

#[allow(clippy::result_large_err)] // the services' error
impl Grant {
    /// Returns the grant of a request.
    ///
    /// # Errors
    /// The request has not come through [`Access::admit`].
    pub fn of<T>(request: &Request<T>) -> Result<Grant, Status> {
        let grant = request.extensions().get::<Grant>();
        grant
            .cloned()
            .ok_or_else(|| Status::internal("the request has no grant"))
    }

    /// Checks whether the request may access the volume in this way now.
    ///
    /// # Errors
    /// `unauthenticated` or `permission_denied`.
    pub fn may(&self, right: Right, volume: VolumeId) -> Result<(), Status> {
        self.check(Some((right, volume)))
    }

    /// Checks whether the request may change the volume in a way that no server needs.
    pub(crate) fn may_administer(&self, volume: VolumeId) -> Result<(), Status> {
        self.may(Right::Write, volume)?;
        match self.is_supervised() {
            true => Err(self.refuse(Denial::NotPermitted(ONLY_SERVING.to_owned()))),
            false => Ok(()),
        }
    }

    /// Whether the token is not known to be another than a supervised compute's.
    pub(crate) fn is_supervised(&self) -> bool {
        let keys = self.access.keys.as_ref();
        keys.is_some_and(|keys| {
            !self
                .claims(keys)
                .is_ok_and(|claims| claims.generation().is_none())
        })
    }

    /// Checks whether the request may give the volume this membership. Nodes and relays hand a follower the log of its source.
    pub(crate) fn may_propose(&self, volume: VolumeId, membership: &Membership) -> Result<(), Status> {
        match membership.source() {
            Some(_) => self.may_administer(volume),
            None => self.may(Right::Write, volume),
        }
    }

    /// Makes a record that has just been saved count at once.
    pub(crate) fn note_record(&self, volume: VolumeId, record: &DatabaseRecord) {
        self.access.generations.note(volume, record);
    }

    /// Whether the request may also write to the volume. A negative answer does not count as a refusal, because the
    /// request may still read.
    pub fn could_write(&self, volume: VolumeId) -> bool {
        self.decide(Some((Right::Write, volume))).is_ok()
    }

    /// Whether the request may see a segment of this volume, or one whose volume is not known. A negative answer does not
    /// count as a refusal.
    pub fn could_read(&self, volume: Option<VolumeId>) -> bool {
        volume.map_or(self.is_for_all_volumes(), |volume| {
            self.decide(Some((Right::Read, volume))).is_ok()
        })
    }

    /// Like [`Grant::could_read`], for a segment's status alone.
    pub fn could_locate(&self, volume: Option<VolumeId>) -> bool {
        volume.map_or(self.is_for_all_volumes(), |volume| {
            self.decide(Some((Right::Locate, volume))).is_ok()
        })
    }

    /// Checks whether the request may read any volume, which need not exist.
    ///
    /// # Errors
    /// `unauthenticated` or `permission_denied`.
    pub fn may_read_any(&self) -> Result<(), Status> {
        let Some(keys) = self.access.keys.as_ref().filter(|_| !self.is_for_all_volumes()) else {
            return Ok(());
        };
        let own = self.claims(keys).map_err(|denial| self.refuse(denial))?.volume;
        self.may(Right::Read, own)
    }

    /// Checks whether the request may change a node that keeps these volumes. That takes a node's certificate, or a token
    /// that permits writing to all of them.
    ///
    /// # Errors
    /// `unauthenticated` or `permission_denied`.
    pub fn may_manage_node(&self, mut volumes: impl Iterator<Item = VolumeId>) -> Result<(), Status> {
        let Some(keys) = self.access.keys.as_ref().filter(|_| !self.is_for_all_volumes()) else {
            return Ok(());
        };
        let own = self.claims(keys).map_err(|denial| self.refuse(denial))?.volume;
        if volumes.any(|volume| volume != own) {
            let reason =
                "the node also keeps other volumes, so the request needs a storage node's certificate";
            return Err(self.refuse(Denial::NotPermitted(reason.to_owned())));
        }
        self.may_administer(own)
    }

    /// Checks whether the request may take an empty node away from all volumes. That takes a node's certificate.
    ///
    /// # Errors
    /// `permission_denied`.
    pub fn may_drain_spare(&self) -> Result<(), Status> {
        if self.is_for_all_volumes() {
            return Ok(());
        }
        let reason = "the node is a spare for all volumes, so the request needs a storage node's certificate";
        Err(self.refuse(Denial::NotPermitted(reason.to_owned())))
    }

    /// Records when the credentials of a server's announcement expire.
    pub fn note_server(&self, volume: VolumeId, report: &ServerReport) {
        let claims = self.access.keys.as_ref().and_then(|keys| self.claims(keys).ok());
        let server = SeenServer {
            volume,
            name: report.name.clone(),
            token_expires_at: claims.map(|claims| claims.expires.unix_timestamp()),
            certificate_expires_at: self.certificate_expires_at,
        };
        self.access.servers.note(report.compute, server);
    }

    /// Returns the recent servers of the volumes that the request may read.
    pub fn visible_servers(&self) -> impl Iterator<Item = SeenServer> {
        let servers = self.access.servers.recent().into_iter();
        servers.filter(|server| self.could_read(Some(server.volume)))
    }

    pub(crate) fn needs_tokens(&self) -> bool {
        self.access.keys.is_some()
    }

    fn is_for_all_volumes(&self) -> bool {
        self.access.keys.is_none() || self.peer() == Peer::Node
    }

    /// Returns the permissions that a second token gives the same caller.
    #[must_use]
    pub fn with_token(&self, token: Option<&str>) -> Grant {
        Grant {
            token: token.and_then(|token| format!("{SCHEME}{token}").parse().ok()),
            ..self.clone()
        }
    }

    /// Checks whether the request may act as a peer. Nodes trust each other's reports, so a token is not enough.
    ///
    /// # Errors
    /// `permission_denied`.
    pub fn is_peer(&self) -> Result<(), Status> {
        match self.peer() {
            Peer::Unknown | Peer::Node => Ok(()),
            Peer::Compute => Err(self.refuse(Denial::NotPermitted(
                "this service is for storage nodes, but the certificate is a compute's".to_owned(),
            ))),
        }
    }

    /// A connection that does not identify its caller gets the fewest rights.
    fn peer(&self) -> Peer {
        self.caller.map_or(Peer::Compute, |caller| caller.peer)
    }

    fn check(&self, wanted: Option<(Right, VolumeId)>) -> Result<(), Status> {
        self.decide(wanted).map_err(|denial| self.refuse(denial))
    }

    #[expect(clippy::disallowed_methods, reason = "a token's end")]
    fn claims(&self, keys: &TokenKeys) -> Result<Arc<Claims>, Denial> {
        let shown = self
            .token
            .as_ref()
            .and_then(|value| value.to_str().ok()?.strip_prefix(SCHEME));
        let shown = shown
            .ok_or_else(|| Denial::Unauthenticated("a token is required, but none was sent".to_owned()))?;
        let claims = keys.verify(shown, OffsetDateTime::now_utc());
        let claims = claims.map_err(|error| Denial::Unauthenticated(error.to_string()))?;
        match claims.generation() {
            Some(generation) if generation < self.access.generations.oldest(claims.volume) => Err(
                Denial::Unauthenticated(format!("the token of \"{}\" has been replaced", claims.bearer)),
            ),
            _ => Ok(claims),
        }
    }

    fn decide(&self, wanted: Option<(Right, VolumeId)>) -> Result<(), Denial> {
        let Some(keys) = &self.access.keys else {
            return Ok(());
        };
        if self.peer() == Peer::Node {
            return match wanted {
                Some((Right::Write, _)) => Err(Denial::NotPermitted(
                    "a storage node's certificate does not permit writing".to_owned(),
                )),
                Some((Right::Read | Right::Locate, _)) | None => Ok(()),
            };
        }
        let claims = self.claims(keys)?;
        let bearer = &claims.bearer;
        match wanted {
            Some((_, volume)) if volume != claims.volume => Err(Denial::NotPermitted(format!(
                "the token of \"{bearer}\" is for volume {}, not for {volume}",
                claims.volume
            ))),
            Some((right, _)) => match (claims.role, right) {
                (Role::Compute, _) | (Role::Reader, Right::Read) | (_, Right::Locate) => Ok(()),
                (Role::Reader, Right::Write) => Err(Denial::NotPermitted(format!(
                    "the token of \"{bearer}\" only permits reading"
                ))),
                (Role::Router, Right::Read | Right::Write) => Err(Denial::NotPermitted(format!(
                    "the token of \"{bearer}\" only permits finding the volume's servers"
                ))),
            },
            None => Ok(()),
        }
    }

    fn refuse(&self, denial: Denial) -> Status {
        let refusals = &self.access.refusals;
        let status = match denial {
            Denial::Unauthenticated(reason) => {
                refusals.count_unauthenticated();
                Status::unauthenticated(reason)
            }
            Denial::NotPermitted(reason) => {
                refusals.count_not_permitted();
                Status::permission_denied(reason)
            }
        };
        if let Some(untold) = refusals.tell_now() {
            let from = self.caller.and_then(|caller| caller.address);
            let from = from.map_or_else(|| "a client".to_owned(), |address| address.to_string());
            tracing::warn!(node = %self.access.node, untold, "refused a request from {from}: {}", status.message());
        }
        status
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grant").field("caller", &self.caller).finish()
    }
}
