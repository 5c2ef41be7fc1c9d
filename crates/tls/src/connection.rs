//! An established connection, and who is at its other end.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

use crate::Certificate;

/// The most that one system call reads of a TLS connection.
const READ_BYTES: usize = 32 << 10;

/// Returns a socket to run TLS over. By itself, rustls reads 4 kB at a time (0.23.46, `DeframerVecBuffer`).
pub(crate) fn buffered(socket: TcpStream) -> BufReader<TcpStream> {
    BufReader::with_capacity(READ_BYTES, socket)
}

/// The other end of a request's connection, stored in the request's extensions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    pub peer: Peer,
    /// `None` if the connection is already gone.
    pub address: Option<SocketAddr>,
}

/// The kind of peer, according to its certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    /// Unidentified, because the connection is in the clear.
    Unknown,
    /// Has a certificate for servers: a storage node.
    Node,
    /// Has a certificate for clients only: a compute or a tool.
    Compute,
}

/// A connection whose handshake is done.
pub enum Connection {
    Plain(TcpStream),
    Tls(Box<TlsStream<BufReader<TcpStream>>>),
}

impl Connection {
    /// Registers the socket with the current runtime in place of the one that it was made on.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let socket = match self {
            Connection::Plain(socket) => socket,
            Connection::Tls(stream) => stream.get_mut().0.get_mut(),
        };
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }

    /// Waits for the next byte without consuming it. Returns `None` at the end of the stream.
    pub(crate) async fn peek(&mut self) -> io::Result<Option<u8>> {
        match self {
            Connection::Plain(socket) => {
                let mut byte = [0];
                let count = socket.peek(&mut byte).await?;
                Ok(byte[..count].first().copied())
            }
            Connection::Tls(stream) => Ok(stream.fill_buf().await?.first().copied()),
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        let (peer, stream) = match self {
            Connection::Plain(stream) => (Peer::Unknown, stream),
            Connection::Tls(stream) => {
                let (stream, session) = stream.get_ref();
                let chain = session.peer_certificates().unwrap_or_default();
                let is_node = chain.first().is_some_and(is_for_servers);
                (if is_node { Peer::Node } else { Peer::Compute }, stream.get_ref())
            }
        };
        Caller {
            peer,
            address: stream.peer_addr().ok(),
        }
    }
}

fn is_for_servers(certificate: &CertificateDer<'_>) -> bool {
    Certificate::parse(certificate).is_some_and(|parsed| parsed.is_for_servers)
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Connection::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Connection::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Connection::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Connection::Plain(stream) => stream.is_write_vectored(),
            Connection::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_flush(context),
            Connection::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Connection::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Connection::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
