//! The client side of a connection.

use std::io;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::connection::buffered;
use crate::files::HTTP2;
use crate::lookup::{self, LOOKUP_TIMEOUT};
use crate::{Connection, Tls, tcp};

/// Returns a channel to `endpoint`, an `http` address. It connects on first use, with TLS or in the clear.
///
/// With TLS the server must present a certificate for the address's host, issued by the authority, and receives ours.
/// The endpoint's timeout for connecting begins after the name lookup.
pub fn channel(endpoint: Endpoint, tls: Option<&Tls>) -> Channel {
    let (tls, limit) = (
        tls.cloned(),
        endpoint.get_connect_timeout().unwrap_or(Duration::MAX),
    );
    let endpoint = endpoint.connect_timeout(limit.saturating_add(LOOKUP_TIMEOUT));
    endpoint.connect_with_connector_lazy(tower::service_fn(move |address| {
        let tls = tls.clone();
        async move {
            open(&address, tls.as_ref(), vec![HTTP2.to_vec()], limit)
                .await
                .map(TokioIo::new)
        }
    }))
}

/// Connects to `address`, which is `host:port`, for a protocol other than HTTP/2. Certificates are as for [`channel`].
///
/// # Errors
/// The address is invalid or cannot be reached, or the handshake fails.
pub async fn connect(address: &str, tls: Option<&Tls>) -> io::Result<Connection> {
    connect_within(address, tls, Duration::MAX).await
}

/// Like [`connect`], with a limit for TCP and TLS together. The name lookup has its own.
///
/// # Errors
/// As for [`connect`].
pub async fn connect_within(address: &str, tls: Option<&Tls>, limit: Duration) -> io::Result<Connection> {
    open(
        &address.parse().map_err(io::Error::other)?,
        tls,
        Vec::new(),
        limit,
    )
    .await
}

/// Connects to `address`, which is `host:port`, for a protocol that negotiates TLS itself.
///
/// # Errors
/// The address is invalid or cannot be reached.
pub async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let connected = tcp::connect(&lookup::addresses(address).await?).await;
    connected.map_err(|error| lookup::explain(address, error))
}

async fn open(
    address: &Uri,
    tls: Option<&Tls>,
    protocols: Vec<Vec<u8>>,
    limit: Duration,
) -> io::Result<Connection> {
    let invalid = |error: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{address} {error}"));
    let host = address.host().ok_or_else(|| invalid("has no host"))?;
    let port = address.port_u16().ok_or_else(|| invalid("has no port"))?;
    let name = format!("{host}:{port}");
    let addresses = lookup::addresses(&name).await?;
    let connecting = async { handshake(tcp::connect(&addresses).await?, host, tls, protocols).await };
    tokio::time::timeout(limit, connecting)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|error| lookup::explain(&name, error))
}

async fn handshake(
    stream: TcpStream,
    host: &str,
    tls: Option<&Tls>,
    protocols: Vec<Vec<u8>>,
) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        return Ok(Connection::Plain(stream));
    };
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{host} is not a valid server name"),
        )
    })?;
    let stream = TlsConnector::from(tls.client())
        .with_alpn(protocols)
        .connect(name, buffered(stream))
        .await?;
    Ok(Connection::Tls(Box::new(stream.into())))
}
