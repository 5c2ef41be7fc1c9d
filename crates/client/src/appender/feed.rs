//! The messages of an Append stream. Its session polls it for the next message.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures::Stream;
use parking_lot::MutexGuard;
use proto::v1;
use tokio::time::Sleep;
use types::Lsn;

use super::lane::{Lane, LaneState, LogEnds};
use super::window::Next;
use super::{Link, Shared, WalBatch, WalSourceError};

/// How much to read from the source at a time. The other streams of the thread wait meanwhile.
const SOURCE_READ_BYTES: usize = 256 << 10;

pub(super) struct Feed {
    shared: Arc<Shared>,
    link: Arc<Link>,
    session: u64,
    /// Elapses no later than the next message is due. It is never postponed before it has elapsed, which would cost more.
    timer: Pin<Box<Sleep>>,
    /// The last token that was sent.
    token: Option<Arc<str>>,
    has_greeted: bool,
    /// The unsent remainder of records that are larger than a message.
    rest: Bytes,
    /// Whether the last message was deferred or read from the source, so that commits probably do not need it.
    may_wait: bool,
    /// The lane's, for the next message.
    narrow_version: u64,
}

impl Feed {
    /// Begins a new stream on the link's lane.
    pub fn open(shared: Arc<Shared>, link: Arc<Link>) -> Feed {
        let session = link.lane.lock().open();
        Feed {
            timer: Box::pin(tokio::time::sleep(shared.limits.heartbeat)),
            shared,
            link,
            session,
            token: None,
            has_greeted: false,
            rest: Bytes::new(),
            may_wait: false,
            narrow_version: 0,
        }
    }

    /// Lets the thread's other work go first if the last message may wait. Commits then do not wait
    /// while it is sent, and for one read from the source at most.
    pub async fn give_way(&mut self) {
        if std::mem::take(&mut self.may_wait) {
            tokio::task::yield_now().await;
        }
    }

    /// Returns the first message, which identifies the writer. The reply contains the segment's SCL.
    fn greeting(&mut self) -> v1::AppendRequest {
        v1::AppendRequest {
            context: Some(self.link.context.into()),
            ..self.message_without_records(Lsn::INVALID)
        }
    }

    /// Returns the token if this stream has not sent it yet. So a stream outlasts the token with which it began.
    fn new_token(&mut self) -> Option<String> {
        let current = self.shared.transport.token.as_ref()?.token().ok()?;
        let previous = self.token.replace(Arc::clone(&current));
        (previous.as_ref() != Some(&current)).then(|| current.to_string())
    }

    fn message_without_records(&mut self, at: Lsn) -> v1::AppendRequest {
        v1::AppendRequest {
            context: None,
            token: self.new_token(),
            previous_end_lsn: at.0,
            end_lsn: at.0,
            records: Bytes::new(),
            gaps: Vec::new(),
            vdl: self.shared.vdl().0,
            pgmrpl: self.shared.pgmrpl().0,
            more_bytes: 0,
            narrow_version: self.narrow_version,
            log_end_lsn: self.shared.log_end().0,
            ends_lease: self.shared.is_leaving.load(Ordering::Relaxed),
        }
    }

    fn message(&mut self, batch: WalBatch) -> v1::AppendRequest {
        self.rest = batch.records;
        v1::AppendRequest {
            previous_end_lsn: batch.previous_end.0,
            end_lsn: batch.end.0,
            gaps: batch.gaps,
            ..self.next_part()
        }
    }

    /// Returns as much of `rest` as fits in a message. A node answers each message, so a large record does not look
    /// like silence.
    fn next_part(&mut self) -> v1::AppendRequest {
        let bytes = self.rest.len().min(self.shared.limits.message_bytes);
        let records = self.rest.split_to(bytes);
        v1::AppendRequest {
            records,
            more_bytes: self.rest.len() as u64,
            ..self.message_without_records(Lsn::INVALID)
        }
    }

    /// Returns the next records for the lane, or `None` if everything has been sent. The lane is unlocked while the source is read,
    /// because commits lock it from another thread.
    fn next_batch(&mut self, lane: &mut MutexGuard<'_, Lane>) -> Result<Option<WalBatch>, WalSourceError> {
        let (after, max_bytes) = (lane.sent, lane.batch_bytes(&self.shared.limits));
        let next = self.shared.window.lock().next(after, max_bytes);
        match next {
            Next::Nothing => Ok(None),
            Next::Batch(batch) => Ok(Some(batch)),
            Next::Source { until } => {
                let max_bytes = max_bytes.min(SOURCE_READ_BYTES);
                let batch = MutexGuard::unlocked(lane, || self.shared.source.read(after, until, max_bytes))?;
                self.may_wait = true;
                assert!(
                    batch.previous_end == after && batch.end > after && batch.end <= until,
                    "requested WAL from {after} to {until}, but the source returned {} to {}",
                    batch.previous_end,
                    batch.end
                );
                Ok(Some(batch))
            }
        }
    }
}

impl Stream for Feed {
    type Item = v1::AppendRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<v1::AppendRequest>> {
        let feed = &mut *self;
        let shared = feed.shared.clone();
        let now = Instant::now();
        let link = feed.link.clone();
        let mut lane = link.lane.lock();
        if lane.session != feed.session {
            return Poll::Ready(None);
        }
        feed.narrow_version = lane.narrow_version;
        if !feed.has_greeted {
            feed.has_greeted = true;
            lane.on_told(shared.vdl(), now);
            return Poll::Ready(Some(feed.greeting()));
        }
        if !feed.rest.is_empty() {
            let message = feed.next_part();
            lane.on_told(Lsn(message.vdl), now);
            return Poll::Ready(Some(message));
        }
        let log = LogEnds {
            appended: shared.window.lock().end(),
            vdl: shared.vdl(),
        };
        if lane.may_send(log, &shared.limits, now) {
            let after = lane.sent;
            let batch = feed.next_batch(&mut lane);
            if (lane.session, lane.sent, lane.narrow_version) != (feed.session, after, feed.narrow_version) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            match batch {
                Ok(None) => lane.on_source(),
                Ok(Some(batch)) => {
                    lane.on_source();
                    feed.may_wait |= lane.deferred_until.is_some();
                    lane.on_sent(batch.end, batch.records.len(), now);
                    let message = feed.message(batch);
                    lane.on_told(Lsn(message.vdl), now);
                    return Poll::Ready(Some(message));
                }
                Err(error) => {
                    lane.state = LaneState::CatchingUp;
                    lane.message = error.to_string();
                }
            }
        }
        if lane.is_greeted && lane.wants_heartbeat(shared.vdl(), &shared.limits, now) {
            let message = feed.message_without_records(lane.sent);
            lane.on_told(Lsn(message.vdl), now);
            return Poll::Ready(Some(message));
        }
        lane.waker = Some(cx.waker().clone());
        let due = lane.next_look(&shared.limits, now).into();
        if feed.timer.is_elapsed() || due < feed.timer.deadline() {
            feed.timer.as_mut().reset(due);
        }
        if feed.timer.as_mut().poll(cx).is_ready() {
            lane.wake();
        }
        Poll::Pending
    }
}
