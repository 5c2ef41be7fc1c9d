//! The stages of a connection. The early ones are boxed, so that a session does not keep their memory.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::frontend::{self, Opening, Origin};
use super::hold::{self, Placement};
use super::relay::relay;
use super::stream::{self, Stream};
use super::{Gateway, cancel};
use crate::databases::Visit;
use crate::limits::{Slot, Ticket};
use crate::protocol::{LoginEvent, LoginScanner, Packet, Refusal, Startup, sqlstate};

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
    let placed = tokio::select! {
        placed = Box::pin(hold::place(&gateway, &origin, startup)) => placed,
        error = departure(&mut stream) => return Err(error),
    };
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
async fn departure(client: &mut Stream) -> io::Error {
    match client.fill_buf().await {
        Ok([]) => ErrorKind::UnexpectedEof.into(),
        Ok(_) => std::future::pending().await,
        Err(error) => error,
    }
}

async fn converse(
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
    let (keys, address) = (gateway.cancel_keys.clone(), server.address.clone());
    let (mut scanner, mut registration) = (LoginScanner::default(), None);
    let mut note_key = move |mut bytes: &[u8]| {
        while let Some(event) = scanner.next_event(&mut bytes) {
            if let LoginEvent::Key(key) = event {
                registration.get_or_insert_with(|| keys.register(key, &address));
            }
        }
    };
    note_key(&backend.greeting);
    timeout(
        gateway.limits.startup_timeout,
        stream::send(&mut client, &backend.greeting),
    )
    .await??;
    drop(backend.greeting);
    // A task of its own, so that a message polls nothing else.
    let mut copying = tokio::spawn(relay(client, backend.stream, note_key));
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

async fn refuse(gateway: &Gateway, stream: Stream, origin: &Origin, refusal: &Refusal) -> io::Result<()> {
    if refusal.sqlstate != sqlstate::SUCCESSFUL_COMPLETION {
        gateway.counters.count_refusal(refusal);
        tracing::info!(client = %origin.client, "refused: {refusal}");
    }
    close(stream, &refusal.encode()).await
}

/// Reads until the client closes, because closing with unread bytes would reset the connection and could discard `last`.
async fn close(mut stream: Stream, last: &[u8]) -> io::Result<()> {
    let closing = async {
        stream.write_all(last).await?;
        stream.shutdown().await?;
        tokio::io::copy_buf(&mut stream, &mut tokio::io::sink())
            .await
            .map(drop)
    };
    timeout(CLOSE_TIMEOUT, closing).await?
}
