//! Negotiates encryption with a client, and reads its startup packet or cancel request.
//!
//! Nothing is read ahead before TLS begins, so bytes in the clear cannot pass for encrypted ones.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Gateway;
use super::stream::{self, Stream};
use crate::protocol::{Packet, Refusal, sqlstate};

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The facts about a client's connection.
#[derive(Clone)]
pub struct Origin {
    pub client: SocketAddr,
    pub gateway: SocketAddr,
    /// The one that the client has seen. `None` without TLS.
    pub certificate: Option<Vec<u8>>,
    pub server_name: Option<String>,
}

pub struct Opening {
    pub stream: Stream,
    pub origin: Origin,
    /// The first one after the negotiation.
    pub packet: Result<Packet, Refusal>,
}

pub async fn open(gateway: &Gateway, mut socket: TcpStream) -> io::Result<Opening> {
    stream::configure(&socket)?;
    let mut origin = Origin {
        client: socket.peer_addr()?,
        gateway: socket.local_addr()?,
        certificate: None,
        server_name: None,
    };
    let (mut first, limit) = ([0], gateway.limits.max_startup_bytes);
    socket.peek(&mut first).await?;
    let is_direct = first == [TLS_HANDSHAKE];
    if !is_direct {
        let mut packet = read_packet(limit, &mut socket).await?;
        if packet == Ok(Packet::GssRequest) {
            socket.write_all(b"N").await?;
            packet = read_packet(limit, &mut socket).await?;
        }
        if packet != Ok(Packet::SslRequest) {
            return Ok(Opening {
                stream: stream::plain(socket),
                origin,
                packet,
            });
        }
        socket.write_all(b"S").await?;
    }
    if gateway.routes.table().is_none() {
        gateway.routes.refresh().await;
    }
    let issued = gateway.routes.table().map(|table| Arc::clone(&table.certificate));
    let (acceptor, certificate) = gateway.encryption.acceptor(issued);
    let mut stream = Box::new(acceptor.accept(socket).await?);
    let (_, session) = stream.get_ref();
    origin.certificate = Some(certificate);
    origin.server_name = session.server_name().map(str::to_owned);
    let packet = if is_direct && session.alpn_protocol().is_none() {
        Err(Refusal::new(
            sqlstate::PROTOCOL_VIOLATION,
            "direct TLS needs the ALPN protocol \"postgresql\"",
        ))
    } else {
        read_packet(limit, &mut stream).await?
    };
    Ok(Opening {
        stream,
        origin,
        packet,
    })
}

pub async fn read_packet(
    max_bytes: usize,
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<Result<Packet, Refusal>> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).await?;
    let mut body = match Packet::body_length(prefix, max_bytes) {
        Ok(length) => vec![0; length],
        Err(refusal) => return Ok(Err(refusal)),
    };
    stream.read_exact(&mut body).await?;
    Ok(Packet::parse(&body))
}
