//! The connection of an Append stream.
//!
//! Once its writer is admitted, a connection gets a thread of its own, which may block on the disk. That thread receives a
//! commit, writes and syncs it, and answers, so that a commit wakes one thread once. It has no async runtime.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use proto::frames::{FrameReader, MAX_FRAME_BYTES, encode_frame, take_frame, write_frame};
use proto::v1::{AppendReply, AppendRequest};
use tls::{BlockingConnection, Connection, Received};
use tokio::io::AsyncWriteExt;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::transport::server::Connected;

use super::append_stream::{AppendStream, Outcome};
use crate::access::Access;
use crate::node::{NoAnswer, Segments};

/// The largest first message. It has a token and no records.
const MAX_GREETING_BYTES: usize = 16 << 10;
/// How long a connection may make no progress. A living writer sends a message every second.
const SILENCE: Duration = Duration::from_secs(15);
/// How long to wait for the writer to read the last reply.
const LINGER: Duration = Duration::from_secs(1);

/// Serves one connection until it ends, or the future is dropped.
pub async fn serve_appends(connection: Connection, segments: Arc<Segments>, access: Arc<Access>) {
    let caller = connection.connect_info();
    let mut frames = FrameReader::new(connection);
    let Ok(Ok(Some(mut first))) = timeout(SILENCE, frames.read::<AppendRequest>(MAX_GREETING_BYTES)).await
    else {
        return;
    };
    let grant = access.grant(caller, first.token.as_deref());
    let stream = match AppendStream::begin(&segments, grant, first.context.take()).await {
        Ok(stream) => stream,
        Err(reason) => return refuse(frames.source, reason).await,
    };
    let node = &segments.config().name;
    if let Err(error) = serve_on_own_thread(format!("append {node}"), frames, stream, first).await {
        tracing::warn!(%node, "cannot serve a writer's stream: {error}");
    }
}

/// Fails only if the thread cannot begin. The writer reports a connection that breaks.
async fn serve_on_own_thread(
    name: String,
    frames: FrameReader<Connection>,
    stream: AppendStream,
    first: AppendRequest,
) -> io::Result<()> {
    let mut received = frames.buffer;
    let connection = BlockingConnection::new(frames.source, &mut received)?;
    let _cancel = connection.cancel_on_drop();
    let conversation = Conversation {
        waker: connection.waker(),
        connection,
        received,
        stream,
        deadline: Instant::now() + SILENCE,
    };
    let (done, ended) = oneshot::channel();
    std::thread::Builder::new()
        .name(name)
        .spawn(move || drop(done.send(conversation.run(first))))?;
    if let Ok(Err(error)) = ended.await {
        tracing::debug!("a writer's connection ends: {error}");
    }
    Ok(())
}

/// The connection of an admitted writer.
struct Conversation {
    stream: AppendStream,
    connection: BlockingConnection,
    waker: Waker,
    /// The bytes after the last message that was taken.
    received: BytesMut,
    /// When to give up, unless another message has been handled by then.
    deadline: Instant,
}

#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each commit an allocation"
)]
enum Event {
    Change(Outcome),
    Message(AppendRequest),
    End,
}

impl Conversation {
    fn run(mut self, first: AppendRequest) -> io::Result<()> {
        let mut event = Event::Message(first);
        let reason = loop {
            let outcome = match event {
                Event::Change(outcome) => outcome,
                Event::Message(message) => {
                    let outcome = self.stream.on_message(message);
                    self.deadline = Instant::now() + SILENCE;
                    outcome
                }
                Event::End => return Ok(()),
            };
            match outcome {
                Ok(Some(reply)) => {
                    self.connection.send(&encode_frame(&reply)?, self.deadline)?;
                    self.stream.on_replied();
                }
                Ok(None) => {}
                Err(reason) => break reason,
            }
            event = self.next_event()?;
        };
        tracing::debug!(?reason, "a writer's stream ends");
        drop(self.stream);
        let deadline = Instant::now() + LINGER;
        self.connection
            .send(&encode_frame(&last_reply(reason))?, deadline)?;
        self.connection.close(deadline)
    }

    /// Waits for a change of the segment, or else for the next message.
    fn next_event(&mut self) -> io::Result<Event> {
        let may_take = self.stream.may_take();
        let mut change = pin!(self.stream.next_change());
        let mut context = Context::from_waker(&self.waker);
        loop {
            if let Poll::Ready(outcome) = change.as_mut().poll(&mut context) {
                return Ok(Event::Change(outcome));
            }
            if may_take {
                if let Some(message) = take_frame(&mut self.received, MAX_FRAME_BYTES)? {
                    return Ok(Event::Message(message));
                }
                match self.connection.receive(&mut self.received)? {
                    Received::Some => continue,
                    Received::Nothing => {}
                    Received::End => return Ok(Event::End),
                }
            }
            self.connection.wait(self.deadline)?;
        }
    }
}

/// Answers a writer that is not admitted. Closing a socket with unread messages would reset it, which could discard that reply.
async fn refuse(mut connection: Connection, reason: NoAnswer) {
    let closing = async {
        write_frame(&mut connection, &last_reply(reason)).await?;
        connection.shutdown().await?;
        tokio::io::copy(&mut connection, &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = timeout(LINGER, closing).await;
}

fn last_reply(reason: NoAnswer) -> AppendReply {
    let mut reply = AppendReply::default();
    (reply.refused, reply.failure) = reason.into_last_message();
    reply
}
