//! A connection with or without TLS.

use std::io;
use std::time::Duration;

use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::protocol::Packet;

/// Together, these notice a vanished peer of an idle connection after a minute.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

pub trait Duplex: AsyncBufRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncBufRead + AsyncWrite + Unpin + Send> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

pub fn plain(socket: TcpStream) -> Stream {
    Box::new(BufReader::new(socket))
}

pub fn configure(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let socket = tls::connect_tcp(address).await?;
    configure(&socket)?;
    Ok(socket)
}

/// Asks a server for TLS. Returns `None` if it has none.
pub async fn request_tls(
    mut socket: TcpStream,
    connector: &TlsConnector,
    name: ServerName<'static>,
) -> io::Result<Option<Stream>> {
    socket.write_all(&Packet::SslRequest.encode()).await?;
    match socket.read_u8().await? {
        b'S' => Ok(Some(Box::new(connector.connect(name, socket).await?))),
        b'N' => Ok(None),
        _ => Err(io::Error::other("invalid answer to the request for TLS")),
    }
}

pub async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}
