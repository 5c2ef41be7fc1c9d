//! One writer's Append stream.
//!
//! Messages are processed as they arrive, and many are in flight. A reply is sent whenever there is something new to
//! report (the SCL after a sync; a promise to another writer, which ends the stream), and immediately for a message
//! that leaves nothing waiting for the disk. Each reply also reports the progress of the index. While the index is far
//! behind, its progress is also reported by itself, because the writer waits for it. Both directions run in the
//! stream's own task, so that an acknowledgement needs no further hop after the sync.

use std::sync::Arc;

use bytes::BytesMut;
use futures::{Stream, StreamExt, stream};
use proto::convert::uuid_to_wire;
use proto::v1::{AppendReply, AppendRequest, ReplacementOrder};
use quorum::segment::{AppendAck, AppendHeader};
use quorum::{Refused, RequestContext};
use tokio::sync::watch;
use tonic::{Status, Streaming};
use types::{Epoch, Lsn};

use crate::access::{Grant, Right};
use crate::log::{AppendBatch, LogView};
use crate::node::{NoAnswer, OpenSegment, Segments};
use crate::segment::catch_up::MAX_MESSAGE_BYTES;
use crate::segment::{AppendOutcome, ack_of};

/// An index that was last reported as this close to the end of the log is not reported by itself again, because no writer waits
/// for it.
const INDEX_NEARLY_THERE: u64 = 512 << 10;

/// The state of one writer's Append stream.
pub struct AppendStream {
    open: Arc<OpenSegment>,
    grant: Grant,
    messages: Streaming<AppendRequest>,
    view: watch::Receiver<LogView>,
    indexed: watch::Receiver<Lsn>,
    /// The context of the first message.
    context: RequestContext,
    /// The last acknowledgement that was sent.
    told: Option<AppendAck>,
    told_indexed: Lsn,
    /// A message that must wait until a control request has ended.
    stalled: Option<AppendRequest>,
    /// The parts received so far of records that come in several messages.
    partial: Option<Partial>,
    /// Whether a gap was reported and the writer has not gone back yet.
    in_gap: bool,
    has_ended: bool,
}

impl AppendStream {
    /// Returns the stream of replies. Waiting for a reply also processes the messages.
    pub fn replies(
        segments: Arc<Segments>,
        grant: Grant,
        messages: Streaming<AppendRequest>,
    ) -> impl Stream<Item = Result<AppendReply, Status>> + Send {
        let begun = stream::once(AppendStream::begin(segments, grant, messages));
        begun.flat_map(|begun| {
            let (first, stream) = match begun {
                Ok((mut stream, message)) => (stream.on_message(message), Some(stream)),
                Err(error) => {
                    let reply = |refused| AppendReply {
                        refused: Some(refused),
                        ..AppendReply::default()
                    };
                    (Some(error.into_refusal().map(reply)), None)
                }
            };
            stream::iter(first).chain(stream::unfold(stream, |mut stream| async move {
                let reply = stream.as_mut()?.next_reply().await?;
                Some((reply, stream))
            }))
        })
    }

    /// Receives the first message, which identifies the writer and the segment.
    async fn begin(
        segments: Arc<Segments>,
        grant: Grant,
        mut messages: Streaming<AppendRequest>,
    ) -> Result<(AppendStream, AppendRequest), NoAnswer> {
        let missing = || Status::invalid_argument("the first message has no context");
        let mut first = messages.message().await?.ok_or_else(missing)?;
        let context = RequestContext::try_from(first.context.take().ok_or_else(missing)?)?;
        grant.may(Right::Write, context.volume)?;
        let open = segments.find(&context).await?;
        open.segment.check_context(&context)?;
        tracing::debug!(segment = %context.segment, epoch = %context.epoch, "a writer's stream begins");
        let stream = AppendStream {
            view: open.segment.subscribe(),
            indexed: open.derived.indexed_with_room(),
            open,
            grant,
            messages,
            context,
            told: None,
            told_indexed: Lsn::INVALID,
            stalled: None,
            partial: None,
            in_gap: false,
            has_ended: false,
        };
        Ok((stream, first))
    }

    async fn next_reply(&mut self) -> Option<Result<AppendReply, Status>> {
        while !self.has_ended {
            let may_take = self.stalled.is_none() && !self.open.segment.is_full();
            let is_index_behind = self
                .told
                .is_some_and(|told| told.scl.bytes_since(self.told_indexed) > INDEX_NEARLY_THERE);
            tokio::select! {
                biased;
                changed = self.view.changed() => {
                    if changed.is_err() {
                        return None;
                    }
                    if let Some(reply) = self.on_change() {
                        return Some(Ok(reply));
                    }
                }
                Ok(()) = self.indexed.changed(), if is_index_behind => {
                    return Some(Ok(self.acknowledge()));
                }
                message = self.messages.message(), if may_take => match message {
                    Ok(Some(message)) => {
                        if let Some(reply) = self.on_message(message) {
                            return Some(reply);
                        }
                    }
                    Ok(None) => return None,
                    Err(status) => {
                        self.has_ended = true;
                        return Some(Err(status));
                    }
                },
            }
        }
        None
    }

    /// Handles a change of the segment's view.
    fn on_change(&mut self) -> Option<AppendReply> {
        let epoch = self.context.epoch;
        let header = AppendHeader {
            epoch,
            vdl: Lsn::INVALID,
            pgmrpl: Lsn::INVALID,
            has_records: true,
            ends_lease: false,
        };
        if let Some(refused) = self.open.segment.ends_connection(header) {
            return Some(self.refuse(*refused));
        }
        if let Some(message) = self.stalled.take() {
            return self.accept(epoch, message);
        }
        let ack = ack_of(&self.view.borrow());
        (self.told != Some(ack)).then(|| self.acknowledge())
    }

    /// Handles a message. Permission to write is checked for each of them, because tokens expire.
    fn on_message(&mut self, message: AppendRequest) -> Option<Result<AppendReply, Status>> {
        let permitted = self.grant.may(Right::Write, self.context.volume);
        match permitted.and_then(|()| self.complete(message)) {
            Ok(message) => self.accept(self.context.epoch, message).map(Ok),
            Err(status) => {
                self.has_ended = true;
                Some(Err(status))
            }
        }
    }

    /// Reassembles large records that come in several messages. The last one becomes the message with all of the
    /// records; those before it count as messages without records.
    fn complete(&mut self, mut message: AppendRequest) -> Result<AppendRequest, Status> {
        if message.more_bytes == 0 && self.partial.is_none() {
            return Ok(message);
        }
        let bytes = message.records.len() as u64;
        let announced = self.partial.as_ref().map(|partial| partial.message.more_bytes);
        if announced.is_some_and(|announced| bytes.checked_add(message.more_bytes) != Some(announced))
            || message.more_bytes > MAX_MESSAGE_BYTES as u64
        {
            return Err(Status::invalid_argument(
                "the parts of the records do not fit together",
            ));
        }
        let records = std::mem::take(&mut message.records);
        let partial = self.partial.get_or_insert_with(|| Partial {
            records: BytesMut::new(),
            message: message.clone(),
        });
        partial.records.extend_from_slice(&records);
        partial.message.more_bytes = message.more_bytes;
        if message.more_bytes > 0 {
            return Ok(AppendRequest {
                gaps: Vec::new(),
                ..message
            });
        }
        let Some(Partial {
            records,
            message: first,
        }) = self.partial.take()
        else {
            return Ok(message);
        };
        Ok(AppendRequest {
            records: records.freeze(),
            vdl: message.vdl,
            pgmrpl: message.pgmrpl,
            ..first
        })
    }

    fn accept(&mut self, epoch: Epoch, message: AppendRequest) -> Option<AppendReply> {
        let vdl = Lsn(message.vdl);
        let header = AppendHeader {
            epoch,
            vdl,
            pgmrpl: Lsn(message.pgmrpl),
            has_records: !message.records.is_empty(),
            ends_lease: message.ends_lease,
        };
        let batch = header.has_records.then(|| AppendBatch {
            epoch,
            previous_end: Lsn(message.previous_end_lsn),
            end: Lsn(message.end_lsn),
            gaps: message.gaps.clone(),
            records: message.records.clone(),
            vdl,
        });
        self.open.segment.learn_log_end(epoch, Lsn(message.log_end_lsn));
        match self.open.segment.append(header, batch) {
            AppendOutcome::Queued => {
                self.in_gap = false;
                None
            }
            AppendOutcome::Nothing => Some(self.acknowledge()),
            AppendOutcome::Gap if self.in_gap => None,
            AppendOutcome::Gap => {
                self.in_gap = true;
                if let Err(refused) = self.open.segment.refuse_if_left_behind() {
                    return Some(self.refuse(*refused));
                }
                Some(AppendReply {
                    gap: true,
                    ..self.acknowledge()
                })
            }
            AppendOutcome::Busy => {
                self.stalled = Some(message);
                None
            }
            AppendOutcome::Refused(refused) => Some(self.refuse(*refused)),
        }
    }

    fn acknowledge(&mut self) -> AppendReply {
        let ack = ack_of(&self.view.borrow_and_update());
        self.told = Some(ack);
        self.told_indexed = *self.indexed.borrow_and_update();
        AppendReply {
            scl: ack.scl.0,
            promised: ack.promised.is_some().then(|| ack.promised.into()),
            started: ack.started.is_some().then(|| ack.started.into()),
            gap: false,
            refused: None,
            indexed_lsn: self.told_indexed.0,
            order: self
                .open
                .segment
                .orders
                .take()
                .map(|(member, address)| ReplacementOrder {
                    member: uuid_to_wire(member.0),
                    address,
                }),
        }
    }

    fn refuse(&mut self, refused: Refused) -> AppendReply {
        tracing::debug!(reason = ?refused.reason, "a writer's stream ends: {refused}");
        self.has_ended = true;
        AppendReply {
            refused: Some(refused.into()),
            ..self.acknowledge()
        }
    }
}

struct Partial {
    /// The first message without its records. `more_bytes` is the number of bytes that are still to come.
    message: AppendRequest,
    records: BytesMut,
}
