//! The connection of an Append stream.
//!
//! Once its writer is admitted, a connection gets a thread of its own, which may block on the disk. That thread receives a
//! commit, writes and syncs it, and answers, so that a commit wakes one thread once.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use proto::frames::{FrameReader, MAX_FRAME_BYTES, write_frame};
use proto::v1::{AppendReply, AppendRequest};
use tls::Connection;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::timeout;
use tonic::transport::server::Connected;

use super::append_stream::AppendStream;
use crate::access::Access;
use crate::node::{NoAnswer, Segments};
use crate::own_thread;

/// The largest first message. It has a token and no records.
const MAX_GREETING_BYTES: usize = 16 << 10;
/// How long a connection may make no progress. A living writer sends a message every second.
const SILENCE: Duration = Duration::from_secs(15);
/// How long to wait for the writer to read the last reply.
const LINGER: Duration = Duration::from_secs(1);

type Frames = FrameReader<Connection>;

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
        Err(reason) => return close(&mut frames.source, reason).await,
    };
    let node = &segments.config().name;
    let serving = own_thread::run(format!("append {node}"), serve_here(frames, stream, first));
    if let Err(error) = serving.await.flatten() {
        tracing::warn!(%node, "cannot serve a writer's stream: {error}");
    }
}

/// Fails only for lack of resources. The writer reports a connection that breaks.
async fn serve_here(mut frames: Frames, stream: AppendStream, first: AppendRequest) -> io::Result<()> {
    frames.source.move_to_current_runtime()?;
    let progress = Arc::new(Notify::new());
    tokio::select! {
        _ = tokio::spawn(converse(frames, stream, first, Arc::clone(&progress))) => {}
        () = silence(&progress) => {}
    }
    Ok(())
}

/// Returns when there has been no progress for [`SILENCE`], or somewhat longer. Progress does not wake it each time.
async fn silence(progress: &Notify) {
    while timeout(SILENCE / 2, progress.notified()).await.is_ok() {
        tokio::time::sleep(SILENCE / 2).await;
    }
}

async fn converse(
    mut frames: Frames,
    mut stream: AppendStream,
    first: AppendRequest,
    progress: Arc<Notify>,
) -> io::Result<()> {
    let mut outcome = stream.on_message(first);
    let reason = loop {
        match outcome {
            Ok(Some(reply)) => write_frame(&mut frames.source, &reply).await?,
            Ok(None) => {}
            Err(reason) => break reason,
        }
        let may_take = stream.may_take();
        outcome = tokio::select! {
            biased;
            outcome = stream.next_change() => outcome,
            message = frames.read(MAX_FRAME_BYTES), if may_take => {
                let Some(message) = message? else { return Ok(()) };
                progress.notify_one();
                stream.on_message(message)
            }
        };
    };
    tracing::debug!(?reason, "a writer's stream ends");
    drop(stream);
    close(&mut frames.source, reason).await;
    Ok(())
}

/// Sends the last reply. Closing a socket with unread messages would reset it, which could discard that reply.
async fn close(connection: &mut Connection, reason: NoAnswer) {
    let mut reply = AppendReply::default();
    (reply.refused, reply.failure) = reason.into_last_message();
    let closing = async {
        write_frame(connection, &reply).await?;
        connection.shutdown().await?;
        tokio::io::copy(connection, &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = timeout(LINGER, closing).await;
}
