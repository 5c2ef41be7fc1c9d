//! Passes cancel requests on. They name no database, so the key alone must lead to the server.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::{Gateway, stream};
use crate::protocol::{CancelKey, LoginEvent, LoginScanner, Packet};

/// A gateway's answer to a forwarded request whose key it has. Without it, a dead peer would delay every such request.
const DELIVERED: u8 = b'+';

/// The server's address for each session of this gateway. That of a PgBouncer is a path.
#[derive(Clone, Default)]
pub struct CancelKeys(Arc<Mutex<HashMap<CancelKey, String>>>);

/// Removes a key when it is dropped.
struct Registration(CancelKeys, CancelKey);

impl CancelKeys {
    /// Returns a function for all bytes from a server. The key among them stays registered until the function is dropped.
    pub fn watch(&self, address: String) -> impl FnMut(&[u8]) + use<> {
        let (keys, mut scanner, mut registration) = (self.clone(), LoginScanner::default(), None);
        move |mut bytes| {
            while let Some(event) = scanner.next_event(&mut bytes) {
                if let LoginEvent::Key(key) = event {
                    registration.get_or_insert_with(|| keys.register(key, &address));
                }
            }
        }
    }

    fn register(&self, key: CancelKey, address: &str) -> Registration {
        self.0.lock().insert(key.clone(), address.to_owned());
        Registration(self.clone(), key)
    }

    fn find(&self, key: &CancelKey) -> Option<String> {
        self.0.lock().get(key).cloned()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration(keys, key) = self;
        keys.0.lock().remove(key);
    }
}

/// Returns when the server has acted. The client waits for that, so that it does not cancel its next statement.
pub async fn for_client(gateway: &Gateway, key: CancelKey, is_encrypted: bool) -> io::Result<()> {
    if let Some(server) = gateway.cancel_keys.find(&key) {
        return deliver(gateway, &server, &Packet::Cancel(key), is_encrypted)
            .await
            .map(drop);
    }
    let packet = Packet::ForwardedCancel(key);
    let peers = match &gateway.discover_peers {
        Some(name) => Vec::from_iter(tls::addresses(name).await?.iter().map(ToString::to_string)),
        None => gateway.peers.clone(),
    };
    let mut answers = FuturesUnordered::new();
    for peer in &peers {
        answers.push(deliver(gateway, peer, &packet, is_encrypted));
    }
    while !matches!(answers.next().await, None | Some(Ok(Some(DELIVERED)))) {}
    Ok(())
}

/// Returns the answer for the other gateway.
pub async fn for_peer(gateway: &Gateway, key: CancelKey, is_encrypted: bool) -> io::Result<Vec<u8>> {
    let Some(server) = gateway.cancel_keys.find(&key) else {
        return Ok(Vec::new());
    };
    deliver(gateway, &server, &Packet::Cancel(key), is_encrypted).await?;
    Ok(vec![DELIVERED])
}

/// Sends a packet, and waits for a byte or for the end of the connection.
async fn deliver(
    gateway: &Gateway,
    address: &str,
    packet: &Packet,
    is_encrypted: bool,
) -> io::Result<Option<u8>> {
    let mut opened = None;
    if address.starts_with('/') {
        opened = Some(stream::plain(UnixStream::connect(address).await?));
    } else if is_encrypted {
        let socket = stream::connect(address).await?;
        let name = socket.peer_addr()?.ip().into();
        opened = stream::request_tls(socket, &gateway.encryption.unverified, name).await?;
    }
    // A server without TLS has sent the key in the clear anyway.
    let mut stream = match opened {
        Some(stream) => stream,
        None => stream::plain(stream::connect(address).await?),
    };
    stream::send(&mut stream, &packet.encode()).await?;
    Ok(stream.read_u8().await.ok())
}
