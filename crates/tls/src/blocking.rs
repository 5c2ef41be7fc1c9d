//! A connection that one thread drives without an async runtime.
//!
//! A thread that wakes for one small message finds its caches cold, so it pays for every layer of code between the socket and the
//! message. Here these are only epoll and rustls.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Instant;

use bytes::BytesMut;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use tokio_rustls::TlsStream;

use crate::Connection;

/// The most that one system call reads.
const READ_BYTES: usize = 64 << 10;
const SOCKET: Token = Token(0);
const WAKER: Token = Token(1);

/// The outcome of [`BlockingConnection::receive`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Received {
    /// More may have arrived.
    Some,
    /// Nothing has arrived since the last wait.
    Nothing,
    /// The peer has ended its side of the connection.
    End,
}

/// An established connection, with or without TLS.
pub struct BlockingConnection {
    socket: TcpStream,
    session: Option<rustls::Connection>,
    poll: Poll,
    events: Events,
    signal: Arc<Signal>,
    /// Events are edge-triggered, so this stays set until a read has emptied the socket.
    is_readable: bool,
    /// The end or an error follows the bytes in the socket. No further event reports that.
    is_ending: bool,
    buffer: Box<[u8]>,
}

struct Signal {
    waker: mio::Waker,
    is_canceled: AtomicBool,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.waker.wake().expect("an open eventfd can be written");
    }
}

/// When this is dropped, the connection's present and later waits and reads fail with [`ErrorKind::ConnectionAborted`].
pub struct CancelOnDrop(Arc<Signal>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_canceled.store(true, Ordering::SeqCst);
        self.0.wake_by_ref();
    }
}

impl BlockingConnection {
    /// Takes the connection from its runtime. Appends to `received` what it has buffered.
    ///
    /// # Errors
    /// No descriptor is left, or the buffered bytes are not valid TLS.
    pub fn new(connection: Connection, received: &mut BytesMut) -> io::Result<BlockingConnection> {
        let (socket, session) = match connection {
            Connection::Plain(socket) => (socket, None),
            Connection::Tls(stream) => {
                let (socket, mut session): (_, rustls::Connection) = match *stream {
                    TlsStream::Client(stream) => into_session(stream.into_inner()),
                    TlsStream::Server(stream) => into_session(stream.into_inner()),
                };
                // Each send waits until its bytes have left.
                session.set_buffer_limit(None);
                take_plaintext(&mut session, received)?;
                decrypt(&mut session, socket.buffer(), received)?;
                (socket.into_inner(), Some(session))
            }
        };
        let mut socket = TcpStream::from_std(socket.into_std()?);
        let poll = Poll::new()?;
        let registry = poll.registry();
        registry.register(&mut socket, SOCKET, Interest::READABLE | Interest::WRITABLE)?;
        let signal = Arc::new(Signal {
            waker: mio::Waker::new(registry, WAKER)?,
            is_canceled: AtomicBool::new(false),
        });
        Ok(BlockingConnection {
            socket,
            session,
            poll,
            events: Events::with_capacity(2),
            signal,
            is_readable: true,
            is_ending: false,
            buffer: vec![0; READ_BYTES].into(),
        })
    }

    /// Returns a waker that ends [`Self::wait`], so that the thread can also wait for a future.
    pub fn waker(&self) -> Waker {
        Arc::clone(&self.signal).into()
    }

    pub fn cancel_on_drop(&self) -> CancelOnDrop {
        CancelOnDrop(Arc::clone(&self.signal))
    }

    /// Appends to `received` some of what has arrived, without waiting.
    ///
    /// # Errors
    /// The connection is broken or canceled, or the bytes are not valid TLS.
    pub fn receive(&mut self, received: &mut BytesMut) -> io::Result<Received> {
        self.check_canceled()?;
        if !self.is_readable {
            return Ok(Received::Nothing);
        }
        let count = match self.socket.read(&mut self.buffer) {
            Ok(0) => return Ok(Received::End),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.is_readable = false;
                return Ok(Received::Nothing);
            }
            Err(error) => return Err(error),
        };
        self.is_readable = count == self.buffer.len() || self.is_ending;
        match &mut self.session {
            Some(session) => decrypt(session, &self.buffer[..count], received)?,
            None => received.extend_from_slice(&self.buffer[..count]),
        }
        Ok(Received::Some)
    }

    /// Sleeps until the socket changes or the waker is used. May return without a reason.
    ///
    /// # Errors
    /// [`ErrorKind::TimedOut`] if the deadline has passed, or the connection is canceled.
    pub fn wait(&mut self, deadline: Instant) -> io::Result<()> {
        let left = deadline.checked_duration_since(Instant::now());
        let left = left.filter(|left| !left.is_zero()).ok_or(ErrorKind::TimedOut)?;
        match self.poll.poll(&mut self.events, Some(left)) {
            Err(error) if error.kind() != ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        for event in self.events.iter().filter(|event| event.token() == SOCKET) {
            self.is_ending |= event.is_read_closed() || event.is_error();
            self.is_readable |= event.is_readable() || self.is_ending;
        }
        self.check_canceled()
    }

    /// Passes all bytes to the kernel. If that takes a wait, a use of the waker may be lost.
    ///
    /// # Errors
    /// The connection is broken, or as for [`Self::wait`].
    pub fn send(&mut self, mut bytes: &[u8], deadline: Instant) -> io::Result<()> {
        if let Some(session) = &mut self.session {
            session.writer().write_all(bytes)?;
        }
        loop {
            let written = match &mut self.session {
                Some(session) if session.wants_write() => session.write_tls(&mut self.socket),
                None if !bytes.is_empty() => {
                    self.socket.write(bytes).inspect(|&count| bytes = &bytes[count..])
                }
                _ => return Ok(()),
            };
            match written {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait(deadline)?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Ends this side of the connection, and discards what arrives until the peer has ended its side. Closing a socket with unread
    /// bytes would reset it, which could discard what was sent last.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub fn close(mut self, deadline: Instant) -> io::Result<()> {
        if let Some(session) = &mut self.session {
            session.send_close_notify();
        }
        self.send(&[], deadline)?;
        self.socket.shutdown(Shutdown::Write)?;
        let mut discarded = BytesMut::new();
        while Instant::now() < deadline {
            match self.receive(&mut discarded)? {
                Received::Some => discarded.clear(),
                Received::Nothing => self.wait(deadline)?,
                Received::End => return Ok(()),
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    fn check_canceled(&self) -> io::Result<()> {
        match self.signal.is_canceled.load(Ordering::SeqCst) {
            true => Err(ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }
}

fn into_session<S>((socket, session): (S, impl Into<rustls::Connection>)) -> (S, rustls::Connection) {
    (socket, session.into())
}

/// Appends the content of the TLS records that `bytes` complete. Ignores what follows the peer's `close_notify`.
fn decrypt(session: &mut rustls::Connection, mut bytes: &[u8], received: &mut BytesMut) -> io::Result<()> {
    while !bytes.is_empty() && session.read_tls(&mut bytes)? > 0 {
        take_plaintext(session, received)?;
    }
    Ok(())
}

fn take_plaintext(session: &mut rustls::Connection, received: &mut BytesMut) -> io::Result<()> {
    let state = session.process_new_packets();
    let state = state.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    let end = received.len() + state.plaintext_bytes_to_read();
    let mut reader = session.reader();
    while received.len() < end {
        let chunk = reader.fill_buf()?;
        received.extend_from_slice(chunk);
        let count = chunk.len();
        reader.consume(count);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns a connection and its peer.
    async fn pair() -> (BlockingConnection, std::net::TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let connection = Connection::Plain(listener.accept().await.unwrap().0);
        let connection = BlockingConnection::new(connection, &mut BytesMut::new());
        (connection.unwrap(), peer)
    }

    fn far() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    fn receive_all(connection: &mut BlockingConnection, deadline: Instant) -> io::Result<BytesMut> {
        let mut received = BytesMut::new();
        loop {
            match connection.receive(&mut received)? {
                Received::Some => {}
                Received::Nothing => connection.wait(deadline)?,
                Received::End => return Ok(received),
            }
        }
    }

    #[tokio::test]
    async fn an_end_that_shares_its_event_with_the_last_bytes_is_noticed() {
        let (mut connection, mut peer) = pair().await;
        peer.write_all(b"last").unwrap();
        drop(peer);
        while !connection.is_ending {
            connection.wait(far()).unwrap();
        }
        assert_eq!(receive_all(&mut connection, far()).unwrap(), b"last"[..]);
    }

    #[tokio::test]
    async fn more_than_the_sockets_hold_passes_in_both_directions() {
        let (mut connection, mut peer) = pair().await;
        let bytes = Vec::from_iter((0..20_000_000).map(|at| (at % 251) as u8));
        let length = bytes.len();
        let echo = std::thread::spawn(move || {
            let mut bytes = vec![0; length];
            peer.read_exact(&mut bytes).unwrap();
            peer.write_all(&bytes).unwrap();
        });
        connection.send(&bytes, far()).unwrap();
        assert!(receive_all(&mut connection, far()).unwrap() == bytes);
        echo.join().unwrap();
    }

    #[tokio::test]
    async fn a_peer_that_neither_sends_nor_reads_holds_the_thread_only_until_the_deadline() {
        let (mut connection, _peer) = pair().await;
        let soon = || Instant::now() + Duration::from_millis(50);
        let silent = receive_all(&mut connection, soon()).unwrap_err();
        assert_eq!(silent.kind(), ErrorKind::TimedOut);
        let deaf = connection.send(&vec![0; 64 << 20], soon()).unwrap_err();
        assert_eq!(deaf.kind(), ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn another_thread_cancels_a_wait() {
        let (mut connection, _peer) = pair().await;
        let (cancel, deadline) = (connection.cancel_on_drop(), far());
        let waiting = std::thread::spawn(move || receive_all(&mut connection, deadline));
        // The result does not depend on this, but a missing wake-up shows only if the thread sleeps.
        std::thread::sleep(Duration::from_millis(20));
        drop(cancel);
        let error = waiting.join().unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionAborted);
        assert!(Instant::now() < deadline);
    }
}
