//! A connection with or without TLS.

use std::io;
use std::time::Duration;

use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::protocol::Packet;

/// Together, these notice a vanished peer of an idle connection after a minute.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// The size limit of a message during a login.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

pub trait Duplex: AsyncBufRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncBufRead + AsyncWrite + Unpin + Send> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

pub fn plain(socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Stream {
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

/// Reads one message of a login, and returns its type and body.
pub async fn receive(stream: &mut Stream) -> io::Result<(u8, Vec<u8>)> {
    let (kind, length) = (stream.read_u8().await?, stream.read_u32().await? as usize);
    if !(4..=MAX_MESSAGE_BYTES).contains(&length) {
        return Err(io::Error::other("a message has an invalid length"));
    }
    let mut body = vec![0; length - 4];
    stream.read_exact(&mut body).await?;
    Ok((kind, body))
}
