//! One writer's Append stream.
//!
//! Messages are processed as they arrive, and many are in flight. A reply is sent whenever there is something new to
//! report (the SCL after a sync; a promise to another writer, which ends the stream), and immediately for a message
//! that leaves nothing waiting for the disk. Each reply also reports the progress of the index. While the index is far
//! behind, its progress is also reported by itself, because the writer waits for it. So is that of a follower for which
//! commits wait.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use proto::convert::uuid_to_wire;
use proto::v1::{AppendReply, AppendRequest, Context, ReplacementOrder};
use quorum::RequestContext;
use quorum::segment::{AppendAck, AppendHeader};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tonic::Status;
use types::{Epoch, Lsn};

use crate::access::{Grant, Right};
use crate::log::{AppendBatch, LogView};
use crate::node::{NoAnswer, OpenSegment, Segments};
use crate::segment::catch_up::MAX_MESSAGE_BYTES;
use crate::segment::{AppendOutcome, ack_of};

/// An index that was last reported as this close to the end of the log is not reported by itself again, because no load waits
/// for it. The reply to the next heartbeat has it.
const INDEX_NEARLY_THERE: u64 = 512 << 10;

/// The end of a stream that has lasted this long probably means that its writer is gone. Streams that break again and again must
/// not keep pages from being built.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(10);

/// The reply to send, if any, or the reason why the stream ends.
pub type Outcome = Result<Option<AppendReply>, NoAnswer>;

/// The state of one writer's Append stream.
pub struct AppendStream {
    open: Arc<OpenSegment>,
    grant: Grant,
    /// The permissions of a later token that was refused. This node may not have had its key yet.
    offered: Option<Grant>,
    view: watch::Receiver<LogView>,
    indexed: watch::Receiver<Lsn>,
    confirmed: watch::Receiver<Lsn>,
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
    began: Instant,
    space: crate::derived::SpaceCheck,
    _permit: OwnedSemaphorePermit,
}

impl AppendStream {
    /// Admits the writer that the context of the first message names.
    ///
    /// # Errors
    /// The writer may not write, or the segment is not here or has too many streams.
    pub async fn begin(
        segments: &Arc<Segments>,
        grant: Grant,
        context: Option<Context>,
    ) -> Result<AppendStream, NoAnswer> {
        let context = context.ok_or_else(|| Status::invalid_argument("the first message has no context"))?;
        let context = RequestContext::try_from(context)?;
        grant.may(Right::Write, context.volume)?;
        let open = segments.find(&context).await?;
        open.segment.check_context(&context)?;
        let permit = Arc::clone(&open.append_permits).try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::resource_exhausted("the segment has too many Append streams"))?;
        tracing::debug!(segment = %context.segment, epoch = %context.epoch, "a writer's stream begins");
        Ok(AppendStream {
            view: open.segment.subscribe(),
            indexed: open.derived.indexed_with_room(),
            confirmed: open.segment.watch_confirmed(),
            open,
            grant,
            offered: None,
            context,
            told: None,
            told_indexed: Lsn::INVALID,
            stalled: None,
            partial: None,
            in_gap: false,
            began: Instant::now(),
            space: crate::derived::SpaceCheck::default(),
            _permit: permit,
        })
    }

    /// Whether the next message may be passed to [`Self::on_message`].
    pub fn may_take(&self) -> bool {
        self.stalled.is_none() && !self.open.segment.is_full()
    }

    /// Waits for a change of the segment, and handles it. Nothing is lost if the wait is canceled.
    pub async fn next_change(&mut self) -> Outcome {
        let is_index_behind = self
            .told
            .is_some_and(|told| told.scl.bytes_since(self.told_indexed) > INDEX_NEARLY_THERE);
        tokio::select! {
            biased;
            // The sender lives as long as the segment, which this stream holds.
            _ = self.view.changed() => self.on_change(),
            Ok(()) = self.confirmed.changed() => Ok(Some(self.acknowledge())),
            Ok(()) = self.indexed.changed(), if is_index_behind => Ok(Some(self.acknowledge())),
        }
    }

    /// Handles a change of the segment's view.
    fn on_change(&mut self) -> Outcome {
        let epoch = self.context.epoch;
        let header = AppendHeader {
            epoch,
            vdl: Lsn::INVALID,
            pgmrpl: Lsn::INVALID,
            has_records: true,
            ends_lease: false,
        };
        if let Some(refused) = self.open.segment.ends_connection(header) {
            return Err(refused.into());
        }
        if let Some(message) = self.stalled.take() {
            return self.accept(epoch, message);
        }
        let ack = ack_of(&self.view.borrow());
        Ok((self.told != Some(ack)).then(|| self.acknowledge()))
    }

    /// Handles a message, and may block on the disk. Permission to write is checked for each message, because tokens expire.
    pub fn on_message(&mut self, mut message: AppendRequest) -> Outcome {
        self.renew_grant(message.token.take());
        self.grant.may(Right::Write, self.context.volume)?;
        let message = self.complete(message)?;
        self.accept(self.context.epoch, message)
    }

    /// Starts the work that must not delay a reply.
    pub fn on_replied(&self) {
        self.open.segment.log().start_zeros();
    }

    /// Changes to a new token. One that is refused does not end the stream, and is tried again when the earlier one is no longer valid.
    fn renew_grant(&mut self, token: Option<String>) {
        let volume = self.context.volume;
        let next = match token {
            Some(token) => Some(self.grant.with_token(Some(&token))),
            None => self.offered.take_if(|_| !self.grant.could_write(volume)),
        };
        match next {
            Some(next) if next.may(Right::Write, volume).is_ok() => (self.grant, self.offered) = (next, None),
            Some(refused) => self.offered = Some(refused),
            None => {}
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
            records: BytesMut::with_capacity((bytes + message.more_bytes) as usize),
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

    fn accept(&mut self, epoch: Epoch, message: AppendRequest) -> Outcome {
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
        let segment = &self.open.segment;
        segment.learn_log_end(epoch, Lsn(message.log_end_lsn));
        if message.narrow_version > 0
            && let Some(share) = segment.permitted_share(epoch, message.narrow_version)
        {
            self.open.derived.narrow(share);
        }
        Ok(
            match segment
                .log()
                .write_on_this_thread(|| segment.append(header, batch))
            {
                AppendOutcome::Queued => {
                    self.in_gap = false;
                    None
                }
                AppendOutcome::Nothing => Some(self.acknowledge()),
                AppendOutcome::Gap if self.in_gap => None,
                AppendOutcome::Gap => {
                    self.in_gap = true;
                    segment.refuse_if_left_behind()?;
                    Some(AppendReply {
                        gap: true,
                        ..self.acknowledge()
                    })
                }
                AppendOutcome::Busy => {
                    self.stalled = Some(message);
                    None
                }
                AppendOutcome::Refused(refused) => return Err(refused.into()),
            },
        )
    }

    fn acknowledge(&mut self) -> AppendReply {
        // The view stays marked as changed, because `on_change` has more to check than the acknowledgement.
        let ack = ack_of(&self.view.borrow());
        self.told = Some(ack);
        self.told_indexed = *self.indexed.borrow_and_update();
        self.confirmed.mark_unchanged();
        // After the SCL, so that no record that arrived after a bound was saved is acknowledged without that bound.
        let bound = self.open.segment.bound_report();
        AppendReply {
            scl: ack.scl.0,
            promised: ack.promised.is_some().then(|| ack.promised.into()),
            started: ack.started.is_some().then(|| ack.started.into()),
            gap: false,
            is_low_on_space: self.space.is_low(&self.open.derived, ack.scl),
            quota: self.open.quota().map(Into::into),
            loss_bound: bound.map(|report| report.saved.into()),
            confirmed_lsn: bound.map_or(0, |report| report.confirmed.0),
            is_followed: self.open.segment.is_followed(),
            refused: None,
            failure: None,
            indexed_lsn: self.told_indexed.0,
            share: self.open.derived.share().map(|share| share.number().into()),
            split_order: self.open.segment.orders.take_split(),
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
}

impl Drop for AppendStream {
    fn drop(&mut self) {
        if self.began.elapsed() >= ESTABLISHED_AFTER {
            self.open.derived.expect_attach();
        }
    }
}

struct Partial {
    /// The first message without its records. `more_bytes` is the number of bytes that are still to come.
    message: AppendRequest,
    records: BytesMut,
}
