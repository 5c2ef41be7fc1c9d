//! The stages of a connection. The early ones are boxed, so that a session does not keep their memory.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::ending::Ending;
use super::frontend::{self, Opening, Origin};
use super::hold::{self, Placement};
use super::relay::relay;
use super::stream::{self, Stream};
use super::{Gateway, Purpose, cancel};
use crate::databases::Visit;
use crate::limits::{Slot, Ticket};
use crate::pool;
use crate::protocol::{Packet, Refusal, Startup, sqlstate};

/// How long to wait for a client to take the gateway's last bytes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A client that has sent its startup packet.
struct Admitted {
    stream: Stream,
    origin: Origin,
    startup: Startup,
    slot: Slot,
}

pub async fn run(gateway: Arc<Gateway>, socket: TcpStream, mut ticket: Ticket) -> io::Result<()> {
    let admitted = tokio::select! {
        admitted = Box::pin(timeout(gateway.limits.startup_timeout, admit(&gateway, socket))) => admitted??,
        _ = &mut ticket.displaced => None,
    };
    drop(ticket);
    let Some(Admitted {
        mut stream,
        origin,
        startup,
        slot: _slot,
    }) = admitted
    else {
        return Ok(());
    };
    let found = tokio::select! {
        found = Box::pin(hold::resolve(&gateway, &origin, &startup)) => found,
        error = departure(&mut stream) => return Err(error),
    };
    let placed = match found {
        Ok(destination) if destination.is_pooled => {
            return Box::pin(pool::serve_client(&gateway, stream, origin, startup, destination)).await;
        }
        Ok(_) => tokio::select! {
            placed = Box::pin(hold::place(&gateway, &origin, &startup, &Purpose::Session)) => placed,
            error = departure(&mut stream) => return Err(error),
        },
        Err(refusal) => Err(refusal),
    };
    drop(startup);
    match placed {
        Ok((placement, visit)) => converse(&gateway, stream, placement, visit).await,
        Err(refusal) => refuse(&gateway, stream, &origin, &refusal).await,
    }
}

/// Returns `None` if the connection has been dealt with. Cancel requests pass even at the limit for connections.
async fn admit(gateway: &Gateway, socket: TcpStream) -> io::Result<Option<Admitted>> {
    let Opening {
        stream,
        origin,
        packet,
    } = frontend::open(gateway, socket).await?;
    let is_encrypted = origin.certificate.is_some();
    let refusal = match packet {
        Ok(Packet::Startup(startup)) => {
            match gateway.connections.add_within(gateway.limits.max_connections) {
                Some(slot) => {
                    return Ok(Some(Admitted {
                        stream,
                        origin,
                        startup,
                        slot,
                    }));
                }
                None => Refusal::new(
                    sqlstate::TOO_MANY_CONNECTIONS,
                    "too many connections to the gateway",
                )
                .with_hint("Close some, or raise the gateway's --max-connections."),
            }
        }
        Ok(Packet::Cancel(key)) => {
            cancel::for_client(gateway, key, is_encrypted).await?;
            return close(stream, &[]).await.map(|()| None);
        }
        Ok(Packet::ForwardedCancel(key)) => {
            let answer = cancel::for_peer(gateway, key, is_encrypted).await?;
            return close(stream, &answer).await.map(|()| None);
        }
        Ok(Packet::SslRequest | Packet::GssRequest) => Refusal::new(
            sqlstate::PROTOCOL_VIOLATION,
            "encryption has already been negotiated",
        ),
        Err(refusal) => refusal,
    };
    refuse(gateway, stream, &origin, &refusal).await.map(|()| None)
}

/// Ends when a waiting client leaves. Bytes that it has sent ahead stay in the buffer.
pub async fn departure(client: &mut Stream) -> io::Error {
    match client.fill_buf().await {
        Ok([]) => ErrorKind::UnexpectedEof.into(),
        Ok(_) => std::future::pending().await,
        Err(error) => error,
    }
}

pub async fn converse(
    gateway: &Gateway,
    mut client: Stream,
    placement: Placement,
    visit: Visit,
) -> io::Result<()> {
    let Placement {
        backend,
        server,
        replica_slot,
    } = placement;
    gateway.counters.sessions.inc();
    let mut note_key = gateway.cancel_keys.watch(server.address.clone());
    note_key(&backend.greeting);
    timeout(
        gateway.limits.startup_timeout,
        stream::send(&mut client, &backend.greeting),
    )
    .await??;
    drop(backend.greeting);
    // A task of its own, so that a message polls nothing else.
    let (mut to_server, ending) = (backend.stream, Ending::new(gateway));
    let mut copying = tokio::spawn(async move {
        let observe = |bytes: &[u8]| {
            note_key(bytes);
            ending.observe(bytes);
        };
        relay(&mut client, &mut to_server, |_| ending.admit(), observe).await;
        if let Some(error) = ending.error() {
            return drop(close(client, &error).await);
        }
        drop(client.shutdown().await);
    });
    tokio::select! {
        ended = &mut copying => ended?,
        () = visit.database.superseded(server), if replica_slot.is_none() => {
            gateway.counters.superseded.inc();
            tracing::info!("closing a connection to the former writer of {}", visit.database.name);
            copying.abort();
        }
    }
    Ok(())
}

pub async fn refuse(gateway: &Gateway, stream: Stream, origin: &Origin, refusal: &Refusal) -> io::Result<()> {
    if refusal.sqlstate != sqlstate::SUCCESSFUL_COMPLETION {
        gateway.counters.count_refusal(refusal);
        tracing::info!(client = %origin.client, "refused: {refusal}");
    }
    close(stream, &refusal.encode()).await
}

/// Reads until the client closes, because closing with unread bytes would reset the connection and could discard `last`.
pub async fn close(mut stream: Stream, last: &[u8]) -> io::Result<()> {
    let closing = async {
        stream.write_all(last).await?;
        stream.shutdown().await?;
        tokio::io::copy_buf(&mut stream, &mut tokio::io::sink())
            .await
            .map(drop)
    };
    timeout(CLOSE_TIMEOUT, closing).await?
}
