//! The server side of a connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;

use crate::connection::buffered;
use crate::{Connection, Tls};

/// Maximum number of concurrent handshakes. Further connections wait in the listener's queue.
const MAX_HANDSHAKES: usize = 256;
/// How long to wait for a handshake to finish, and for the first byte after it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to pause after an error of the listener, such as too many open files.
const PAUSE: Duration = Duration::from_millis(50);

/// A connection on which the client has begun to send.
pub struct Accepted {
    pub connection: Connection,
    /// The first byte from the client, which shows its protocol. It is still to be read.
    pub first_byte: u8,
}

/// Returns the connections to serve. Handshakes run concurrently, so that a slow or silent client does not delay the
/// others. With `tls`, a client without a certificate from the authority gets no connection. Accepting ends when the
/// receiver is dropped.
///
/// Must be called inside a tokio runtime.
pub fn incoming(listener: TcpListener, tls: Option<Tls>) -> mpsc::Receiver<Accepted> {
    let (ready, connections) = mpsc::channel(1);
    tokio::spawn(accept(listener, tls, ready));
    connections
}

async fn accept(listener: TcpListener, tls: Option<Tls>, ready: mpsc::Sender<Accepted>) {
    let slots = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    loop {
        // The semaphore is never closed.
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = ready.closed() => return,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                tokio::time::sleep(PAUSE).await;
                continue;
            }
        };
        let _ = stream.set_nodelay(true);
        let (tls, ready) = (tls.clone(), ready.clone());
        tokio::spawn(async move {
            let _slot = slot;
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(stream, tls)).await {
                Ok(Ok(Some(accepted))) => drop(ready.send(accepted).await),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => tracing::warn!(%address, "a connection was refused: {error}"),
                Err(_) => tracing::warn!(%address, "a connection was refused: handshake timed out"),
            }
        });
    }
}

/// Returns `None` if the client leaves without a request.
async fn handshake(stream: TcpStream, tls: Option<Tls>) -> io::Result<Option<Accepted>> {
    let mut connection = match tls {
        Some(tls) => Connection::Tls(Box::new(
            TlsAcceptor::from(tls.server())
                .accept(buffered(stream))
                .await?
                .into(),
        )),
        None => Connection::Plain(stream),
    };
    let first_byte = connection.peek().await.ok().flatten();
    Ok(first_byte.map(|first_byte| Accepted {
        connection,
        first_byte,
    }))
}
