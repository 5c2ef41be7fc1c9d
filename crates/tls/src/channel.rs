//! The client side of a connection.

use std::io;

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::connection::buffered;
use crate::files::HTTP2;
use crate::{Connection, Tls};

/// Returns a channel to `endpoint`, an `http` address. It connects on first use, with TLS or in the clear.
///
/// With TLS the server must present a certificate for the address's host, issued by the authority, and receives ours.
pub fn channel(endpoint: Endpoint, tls: Option<&Tls>) -> Channel {
    let Some(tls) = tls else {
        return endpoint.connect_lazy();
    };
    let tls = tls.clone();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |address| {
        let tls = tls.clone();
        async move {
            open(&address, Some(&tls), vec![HTTP2.to_vec()])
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
    open(&address.parse().map_err(io::Error::other)?, tls, Vec::new()).await
}

async fn open(address: &Uri, tls: Option<&Tls>, protocols: Vec<Vec<u8>>) -> io::Result<Connection> {
    let invalid = |error: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{address} {error}"));
    let host = address.host().ok_or_else(|| invalid("has no host"))?;
    let port = address.port_u16().ok_or_else(|| invalid("has no port"))?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else {
        return Ok(Connection::Plain(stream));
    };
    let name =
        ServerName::try_from(host.to_owned()).map_err(|_| invalid("does not contain a valid server name"))?;
    let stream = TlsConnector::from(tls.client())
        .with_alpn(protocols)
        .connect(name, buffered(stream))
        .await?;
    Ok(Connection::Tls(Box::new(stream.into())))
}
