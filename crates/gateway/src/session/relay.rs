//! Copies bytes in both directions, straight from one side's read buffer. A small message takes one read and one write, and no timer.
//!
//! Neither direction waits for the other. Unlike `tokio::io::copy_bidirectional`, this has no buffers of its own, and still delivers
//! a server's last error when a write to that server has failed.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use super::stream::{Duplex, Stream};

/// Runs until the server has ended or the client cannot be written to. `observe` sees each byte from the server once it is written.
/// The caller closes the client's connection. `admit` sees each byte from the client before that, and returns false to end the client's side there.
pub async fn relay(
    client: &mut Stream,
    server: &mut Stream,
    mut admit: impl FnMut(&[u8]) -> bool,
    mut observe: impl FnMut(&[u8]),
) {
    let (mut up, mut down) = (Direction::Copying, Direction::Copying);
    let (mut client, mut server) = (Pin::new(&mut **client), Pin::new(&mut **server));
    // The number of bytes that have been admitted, but not written.
    let admitted = AtomicUsize::new(0);
    let mut admit = |bytes: &[u8]| admit(&bytes[admitted.swap(bytes.len(), Relaxed)..]);
    let mut written = |bytes: &[u8]| admitted.store(admitted.load(Relaxed) - bytes.len(), Relaxed);
    poll_fn(|context| {
        loop {
            match (
                up.poll(
                    context,
                    client.as_mut(),
                    server.as_mut(),
                    &mut admit,
                    &mut written,
                ),
                up,
            ) {
                (Poll::Ready(Err(_)), _) => up = Direction::Discarding,
                (Poll::Ready(Ok(())), Direction::Finished) => up = Direction::Closing,
                _ => break,
            }
        }
        down.poll(context, server.as_mut(), client.as_mut(), |_| true, &mut observe)
            .map(drop)
    })
    .await;
}

#[derive(Clone, Copy)]
enum Direction {
    Copying,
    /// TLS may have kept bytes for which the socket had no space.
    Flushing,
    /// The source has ended or failed.
    Finished,
    Closing,
    /// The destination has failed. The source may not read until it has written everything.
    Discarding,
    Ended,
}

impl Direction {
    /// Fails only with the destination's errors.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        mut from: Pin<&mut dyn Duplex>,
        mut to: Pin<&mut dyn Duplex>,
        mut admit: impl FnMut(&[u8]) -> bool,
        mut observe: impl FnMut(&[u8]),
    ) -> Poll<io::Result<()>> {
        loop {
            *self = match self {
                Direction::Copying => match ready!(from.as_mut().poll_fill_buf(context)) {
                    Ok([]) | Err(_) => Direction::Finished,
                    Ok(bytes) if !admit(bytes) => Direction::Finished,
                    Ok(bytes) => {
                        let count = ready!(to.as_mut().poll_write(context, bytes))?;
                        observe(&bytes[..count]);
                        from.as_mut().consume(count);
                        Direction::Flushing
                    }
                },
                Direction::Flushing => {
                    ready!(to.as_mut().poll_flush(context))?;
                    Direction::Copying
                }
                Direction::Closing => {
                    ready!(to.as_mut().poll_shutdown(context))?;
                    Direction::Ended
                }
                Direction::Discarding => {
                    match ready!(from.as_mut().poll_fill_buf(context)).map(<[u8]>::len) {
                        Ok(0) | Err(_) => Direction::Ended,
                        Ok(count) => {
                            from.as_mut().consume(count);
                            Direction::Discarding
                        }
                    }
                }
                Direction::Finished | Direction::Ended => return Poll::Ready(Ok(())),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns the ends of a client and a server. Like TLS, the streams between them keep bytes until they are flushed.
    fn relayed() -> (DuplexStream, DuplexStream) {
        let ((client, front), (server, back)) = (duplex(100), duplex(1000));
        let [mut front, mut back] = [front, back].map(|end| Box::new(BufStream::new(end)) as Stream);
        tokio::spawn(async move {
            relay(&mut front, &mut back, |_| true, |_| {}).await;
            front.shutdown().await
        });
        (client, server)
    }

    #[tokio::test]
    async fn a_full_direction_does_not_block_the_other() {
        let bytes = Vec::from_iter((0..100_000).map(|at| (at % 251) as u8));
        for is_client_deaf in [false, true] {
            let (client, server) = relayed();
            let (mut deaf, other) = if is_client_deaf {
                (client, server)
            } else {
                (server, client)
            };
            let (mut reader, mut writer) = tokio::io::split(other);
            let (mut first, mut second) = (vec![0; bytes.len()], vec![0; bytes.len()]);
            let write_then_read = async {
                deaf.write_all(&bytes).await?;
                deaf.read_exact(&mut first).await
            };
            let all = futures::future::try_join3(
                writer.write_all(&bytes),
                write_then_read,
                reader.read_exact(&mut second),
            );
            timeout(TIMEOUT, all).await.unwrap().unwrap();
            assert!(first == bytes && second == bytes);
        }
    }

    #[tokio::test]
    async fn a_client_that_is_still_writing_gets_the_servers_last_bytes() {
        let (mut client, mut server) = relayed();
        server.write_all(&[7; 900]).await.unwrap();
        drop(server);
        timeout(TIMEOUT, client.write_all(&vec![0; 50_000]))
            .await
            .unwrap()
            .unwrap();
        let mut last = Vec::new();
        client.read_to_end(&mut last).await.unwrap();
        assert_eq!(last, [7; 900]);
    }
}
