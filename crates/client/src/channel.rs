//! Connections to nodes: one lazy HTTP/2 channel for each, on the runtime that creates it.

use std::time::Duration;

use proto::v1;
use tls::Tls;
use token::TokenFile;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::{CallError, Transport};

/// The largest HTTP/2 frame that a node may send. Each frame takes a system call, and the default holds only two pages.
const FRAME_BYTES: u32 = 256 << 10;
/// The most bytes that a node may send on one stream before they are read.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// The same limit for all streams of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// The largest message to accept from a node. Chunks are about a megabyte, but a state item that cannot be split (a
/// two-phase file, a logical message's record) may be as large as PostgreSQL's largest allocation.
const MAX_REPLY_BYTES: usize = 1 << 30;
/// How often to probe a connection, even an idle one.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// How long to wait for the answer to a probe before giving up the connection.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's address and its services. The first request connects, and after a connection breaks, the next request
/// reconnects. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct NodeClient {
    pub address: String,
    channel: Channel,
    token: Option<TokenFile>,
    tls: Option<Tls>,
}

/// Adds the current token, if there is one, to each request.
#[derive(Clone, Debug)]
pub(crate) struct Bearer {
    token: Option<TokenFile>,
    /// Sent as [`proto::CERTIFICATE_EXPIRY_HEADER`].
    certificate_expires_at: Option<i64>,
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(file) = &self.token {
            let unusable = |error: &dyn std::fmt::Display| Status::unauthenticated(error.to_string());
            let token = file.token().map_err(|error| unusable(&error))?;
            let value = format!("Bearer {token}")
                .parse()
                .map_err(|error| unusable(&error))?;
            request.metadata_mut().insert("authorization", value);
        }
        if let Some(at) = self.certificate_expires_at {
            request
                .metadata_mut()
                .insert(proto::CERTIFICATE_EXPIRY_HEADER, at.into());
        }
        Ok(request)
    }
}

type Calls = InterceptedService<Channel, Bearer>;

impl NodeClient {
    /// Must be called inside a tokio runtime, because the connection's tasks live there.
    pub fn new(address: &str, transport: &Transport) -> Result<NodeClient, crate::ConfigError> {
        if transport.token.is_some() && transport.tls.is_none() {
            return Err(crate::ConfigError::TokenInTheClear);
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| crate::ConfigError::BadAddress(address.to_owned()))?
            .connect_timeout(transport.timeouts.connect)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .max_frame_size(FRAME_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        Ok(NodeClient {
            address: address.to_owned(),
            channel: tls::channel(endpoint, transport.tls.as_ref()),
            token: transport.token.clone(),
            tls: transport.tls.clone(),
        })
    }

    /// Waits for the first lookup of the node's name, which may take longer than a request is allowed to.
    pub async fn resolve(&self) -> Result<(), CallError> {
        tls::resolve(&self.address)
            .await
            .map_err(|error| CallError::Unreachable(error.to_string()))
    }

    fn calls(&self) -> Calls {
        self.calls_with(None)
    }

    fn calls_with(&self, certificate_expires_at: Option<i64>) -> Calls {
        let bearer = Bearer {
            token: self.token.clone(),
            certificate_expires_at,
        };
        InterceptedService::new(self.channel.clone(), bearer)
    }

    pub fn segment(&self) -> v1::segment_client::SegmentClient<Calls> {
        v1::segment_client::SegmentClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }

    pub fn succession(&self) -> v1::succession_client::SuccessionClient<Calls> {
        let expires_at = self.tls.as_ref().and_then(Tls::certificate_expires_at);
        v1::succession_client::SuccessionClient::new(self.calls_with(expires_at))
    }

    pub fn pages(&self) -> v1::pages_client::PagesClient<Calls> {
        v1::pages_client::PagesClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }

    pub fn slots(&self) -> v1::slots_client::SlotsClient<Calls> {
        v1::slots_client::SlotsClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }

    pub fn values(&self) -> v1::values_client::ValuesClient<Calls> {
        v1::values_client::ValuesClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }

    pub fn state(&self) -> v1::state_client::StateClient<Calls> {
        v1::state_client::StateClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }

    pub fn wal(&self) -> v1::wal_client::WalClient<Calls> {
        v1::wal_client::WalClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }

    pub(crate) fn origins(&self) -> v1::origins_client::OriginsClient<Calls> {
        v1::origins_client::OriginsClient::new(self.calls())
    }

    pub fn admin(&self) -> v1::admin_client::AdminClient<Calls> {
        v1::admin_client::AdminClient::new(self.calls()).max_decoding_message_size(MAX_REPLY_BYTES)
    }
}
