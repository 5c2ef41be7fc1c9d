//! The task for one segment: opens its stream, reads the replies, and reopens the stream after it ends. Brings a
//! segment that was away into the epoch.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use proto::convert::{optional_epoch, share_count_from_wire, share_from_wire, uuid_from_wire};
use proto::frames::{FrameReader, MAX_FRAME_BYTES, write_frame};
use proto::{WireError, v1};
use quorum::follow::{BoundReport, SavedBound};
use quorum::watermark::SegmentReport;
use quorum::{Refusal, Refused};
use tls::Connection;
use token::TokenFile;
use tokio::io::{AsyncWriteExt, ReadHalf};
use types::{Epoch, Lsn, Owner, SegmentId};

use super::feed::Feed;
use super::lane::{LaneState, SLOWEST_BYTES_PER_SECOND};
use super::{Link, Shared};
use crate::join;
use crate::{CallError, Fenced};

/// The first pause after a stream has failed. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The longest pause between two attempts.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a refusal that time alone does not resolve.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// How long a node may be silent with a small message in flight. It does not answer a stream while it syncs such a message,
/// but it answers a new one. That distinguishes a disk that hangs from a node that is gone.
const SYNC_PATIENCE: Duration = Duration::from_secs(2);

pub(super) struct Session {
    shared: Arc<Shared>,
    link: Arc<Link>,
}

/// Why a stream has ended.
enum End {
    /// Final: the segment has promised a later epoch.
    Fenced(Fenced),
    /// Final: this writer itself has requested a later epoch. Another appender continues.
    Renewed,
    /// The segment is not in the epoch.
    NotStarted,
    /// The segment refuses and would refuse again.
    Refusing(String),
    /// A failure that another attempt may resolve. `had_worked` tells whether the stream had worked before.
    Failed { message: String, had_worked: bool },
}

impl Session {
    pub fn new(shared: Arc<Shared>, link: Arc<Link>) -> Session {
        Session { shared, link }
    }

    pub async fn run(self) {
        let mut pause = FIRST_PAUSE;
        loop {
            let mut end = self.stream().await;
            if matches!(end, End::NotStarted) {
                self.close(LaneState::Joining, String::new());
                end = match self.join().await {
                    Ok(()) => {
                        pause = FIRST_PAUSE;
                        continue;
                    }
                    Err(end) => end,
                };
            }
            match end {
                End::Fenced(by) => {
                    self.close(LaneState::Fenced, by.to_string());
                    self.shared.on_fenced(&self.link, by);
                    return;
                }
                End::Renewed => {
                    self.close(LaneState::Joining, "the epoch is being renewed".to_owned());
                    return;
                }
                End::Refusing(message) => {
                    self.close(LaneState::Refusing, message);
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
                End::Failed { message, had_worked } => {
                    if had_worked {
                        pause = FIRST_PAUSE;
                    }
                    self.close(LaneState::Connecting, message);
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(LONGEST_PAUSE);
                }
                End::NotStarted => {
                    self.close(
                        LaneState::Joining,
                        "the segment left the epoch immediately".to_owned(),
                    );
                    tokio::time::sleep(LONGEST_PAUSE).await;
                }
            }
        }
    }

    /// Runs one stream from its first message to its end.
    async fn stream(&self) -> End {
        let connection = match self.connect().await {
            Ok(connection) => connection,
            Err(error) => return End::failed(&error, false),
        };
        let (source, mut sink) = tokio::io::split(connection);
        let mut feed = Feed::open(self.shared.clone(), self.link.clone());
        let sending = async {
            while let Some(message) = feed.next().await {
                feed.give_way().await;
                if write_frame(&mut sink, &message).await.is_err() {
                    break;
                }
            }
            // The replies show why the stream has ended.
            let _ = sink.shutdown().await;
            std::future::pending().await
        };
        // In this order, the feed sees the effect of each reply without being woken.
        tokio::select! {
            biased;
            end = self.receive(FrameReader::new(source)) => end,
            end = sending => end,
            end = self.silence() => end,
        }
    }

    /// Returns a new connection, unless the token to send on it is missing.
    async fn connect(&self) -> Result<Connection, CallError> {
        let transport = &self.shared.transport;
        let token = transport.token.as_ref().map(TokenFile::token).transpose();
        token.map_err(|error| CallError::NotAllowed(error.to_string()))?;
        let address = self.link.node().address;
        tls::connect_within(&address, transport.tls.as_ref(), transport.timeouts.connect)
            .await
            .map_err(|error| CallError::Unreachable(error.to_string()))
    }

    async fn receive(&self, mut replies: FrameReader<ReadHalf<Connection>>) -> End {
        let mut had_worked = false;
        let error = loop {
            let reply: v1::AppendReply = match replies.read(MAX_FRAME_BYTES).await {
                Ok(Some(reply)) => reply,
                Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
                    break CallError::Broken(error.to_string());
                }
                Ok(None) | Err(_) => break CallError::Broken("the node ended the stream".into()),
            };
            if let Some(failure) = reply.failure {
                break match failure.code.into() {
                    tonic::Code::FailedPrecondition => CallError::Incompatible(failure.message),
                    code => tonic::Status::new(code, failure.message).into(),
                };
            }
            match self.apply_reply(reply) {
                Ok(()) => had_worked = true,
                Err(end) => return end,
            }
        };
        End::failed(&error, had_worked)
    }

    /// Returns when the node has not replied for too long, because it is dead or hangs.
    async fn silence(&self) -> End {
        let opened_at = Instant::now();
        loop {
            let heard_at = self.link.lane.lock().silent_since().filter(|at| *at > opened_at);
            let patience = self.patience();
            let silent_for = heard_at.unwrap_or(opened_at).elapsed();
            let Some(left) = patience.checked_sub(silent_for) else {
                return End::failed(&CallError::TimedOut(patience), heard_at.is_some());
            };
            tokio::time::sleep(
                SYNC_PATIENCE
                    .checked_sub(silent_for)
                    .unwrap_or(left.min(SYNC_PATIENCE)),
            )
            .await;
        }
    }

    /// How long the node may be silent, given what is in flight.
    fn patience(&self) -> Duration {
        let on_their_way = self.link.lane.lock().in_flight_bytes();
        if (1..self.shared.limits.pipelined_bytes).contains(&on_their_way) {
            return SYNC_PATIENCE;
        }
        self.shared.transport.timeouts.connect
            + self.shared.transport.timeouts.request
            + Duration::from_secs((on_their_way / SLOWEST_BYTES_PER_SECOND) as u64)
    }

    fn apply_reply(&self, reply: v1::AppendReply) -> Result<(), End> {
        if let Some(refused) = reply.refused {
            return Err(self.refused(&Refused::try_from(refused).map_err(malformed)?));
        }
        let report = SegmentReport {
            scl: Lsn(reply.scl),
            promised: optional_epoch(reply.promised).map_err(malformed)?,
            started: optional_epoch(reply.started).map_err(malformed)?,
        };
        let epoch = self.shared.epoch;
        if report.promised > epoch {
            return Err(self.later_epoch(report.promised, None));
        }
        if report.promised != epoch || report.started != epoch {
            return Err(End::NotStarted);
        }
        if report.scl > self.shared.log_end() {
            return Err(End::Failed {
                message: format!(
                    "the segment reports log up to {}, which was never written",
                    report.scl
                ),
                had_worked: false,
            });
        }
        self.link.lane.lock().share = reply.share.map(share_from_wire).transpose().map_err(malformed)?;
        self.link.lane.lock().indexed = Lsn(reply.indexed_lsn);
        self.link.lane.lock().is_low_on_space = reply.is_low_on_space;
        self.link.lane.lock().quota = reply.quota.map(Into::into);
        let saved = reply
            .loss_bound
            .map(SavedBound::try_from)
            .transpose()
            .map_err(malformed)?;
        let bound = saved.and_then(|saved| saved.bound);
        self.link.lane.lock().set_followed(reply.is_followed, bound);
        if let Some(saved) = saved {
            let confirmed = Lsn(reply.confirmed_lsn);
            self.shared.on_bound(BoundReport { saved, confirmed });
        }
        self.shared.on_report(&self.link, report, Instant::now());
        if let Some(order) = reply.order {
            let member = uuid_from_wire(&order.member, "the order's member").map_err(malformed)?;
            self.shared.orders.lock().insert(SegmentId(member), order.address);
        }
        if let Some(order) = reply.split_order {
            let count = order
                .share_count
                .map(share_count_from_wire)
                .transpose()
                .map_err(malformed)?;
            let mut known = self.shared.split_order.lock();
            *known = (count.or(known.0), order.addresses.into_iter().collect());
        }
        if reply.gap {
            // A new stream begins at the segment's SCL.
            return Err(End::Failed {
                message: format!("the segment has nothing after {}", report.scl),
                had_worked: true,
            });
        }
        Ok(())
    }

    fn refused(&self, refused: &Refused) -> End {
        self.link.lane.lock().is_full = refused.reason == Refusal::NoSpace;
        match refused.reason {
            Refusal::LowerEpoch => self.later_epoch(refused.promised, refused.owner.clone()),
            Refusal::NotStarted => End::NotStarted,
            Refusal::OwnerAlive | Refusal::NoSpace | Refusal::OutOfRange | Refusal::Copying => End::Failed {
                message: refused.to_string(),
                had_worked: false,
            },
            Refusal::Superseded
            | Refusal::NotMember
            | Refusal::Membership
            | Refusal::Damaged
            | Refusal::OtherStart => End::Refusing(refused.to_string()),
        }
    }

    fn later_epoch(&self, promised: Epoch, owner: Option<Owner>) -> End {
        if promised.writer == self.shared.epoch.writer {
            return End::Renewed;
        }
        End::Fenced(Fenced {
            epoch: promised.number,
            owner,
        })
    }

    /// Sends Promise and Start to a segment that missed them.
    async fn join(&self) -> Result<(), End> {
        let segment = self.link.segment();
        loop {
            let (node, attachment) = (self.link.node(), self.shared.attachment());
            match join::join(&node, &attachment, segment, &self.shared.transport.timeouts).await {
                Ok(progress) if progress.started => return Ok(()),
                Ok(progress) => {
                    let start = attachment.start_lsn();
                    let mut lane = self.link.lane.lock();
                    lane.scl = progress.scl;
                    lane.on_membership(attachment.membership.version);
                    lane.last_heard_at = Some(Instant::now());
                    lane.message = format!(
                        "fetching log from its peers: has log up to {}, needs {start}",
                        progress.scl
                    );
                }
                Err(CallError::Refused(refused)) => match self.refused(&refused) {
                    End::NotStarted => {
                        return Err(End::Failed {
                            message: refused.to_string(),
                            had_worked: false,
                        });
                    }
                    end => return Err(end),
                },
                Err(error) => return Err(End::failed(&error, false)),
            }
        }
    }

    fn close(&self, state: LaneState, message: String) {
        self.link.lane.lock().close(state, message);
    }
}

impl End {
    fn failed(error: &CallError, had_worked: bool) -> End {
        match error {
            CallError::NotANode(_) | CallError::Incompatible(_) | CallError::Malformed(_) => {
                End::Refusing(error.to_string())
            }
            CallError::Unreachable(_)
            | CallError::TimedOut(_)
            | CallError::Broken(_)
            | CallError::NotAllowed(_)
            | CallError::Refused(_) => End::Failed {
                message: error.to_string(),
                had_worked,
            },
        }
    }
}

fn malformed(error: WireError) -> End {
    End::Refusing(CallError::Malformed(error.to_string()).to_string())
}
