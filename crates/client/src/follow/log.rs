//! Streams a volume's durable log from one of its voters, and changes to another when that one fails or falls behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::convert::lineage_from_wire;
use proto::{WireError, v1};
use quorum::follow::SourceWriter;
use quorum::{Refusal, RequestContext};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use types::{Epoch, Lineage, Lsn, SegmentMember};

use crate::channel::NodeClient;
use crate::error::within;
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{CallError, ClientConfig, LocatedVolume, WalBatch};

/// How many events may wait for the reader. Each has about a megabyte at most, unless one record is larger.
const QUEUED_EVENTS: usize = 4;
/// How long to pause after all voters have failed.
const PAUSE: Duration = Duration::from_millis(500);
/// The same after a gap, which only a node that comes back can close.
const GAP_PAUSE: Duration = Duration::from_secs(5);
/// How long a stream may bring no records before the other voters are asked whether they have more.
const IDLE_CHECK: Duration = Duration::from_secs(2);
/// How long a node may take for a chunk. Probes of the connection find a dead one sooner.
const CHUNK_TIMEOUT: Duration = Duration::from_mins(10);

/// The log that a segment has, as of one chunk.
#[derive(Clone, Debug)]
pub struct OfferedLog {
    /// The end of its durable log.
    pub end: Lsn,
    pub lineage: Arc<Lineage>,
    pub writer: Option<SourceWriter>,
}

#[derive(Debug)]
pub enum FollowedEvent {
    /// The next records, or none. It comes at least twice a second.
    Log(OfferedLog, Option<WalBatch>),
    /// No voter streams. The search continues.
    Interrupted(String),
    /// The voters that answer no longer have the next record. The search continues.
    Gap(String),
}

/// Follows the log until it is dropped. It holds a few megabytes, however slowly it is read.
pub struct LogFollower {
    events: mpsc::Receiver<FollowedEvent>,
    task: JoinHandle<()>,
}

impl LogFollower {
    /// Begins after the record that ends at `from`, on the current tokio runtime.
    pub fn start(config: ClientConfig, from: Lsn) -> LogFollower {
        let (sender, events) = mpsc::channel(QUEUED_EVENTS);
        let task = Task {
            config,
            position: AtomicU64::new(from.0),
            delays: AtomicU64::new(0),
            events: sender,
        };
        LogFollower {
            events,
            task: tokio::spawn(task.run()),
        }
    }

    /// Returns the next event. Batches follow each other without a hole. Nothing is lost if the wait is canceled.
    pub async fn next(&mut self) -> FollowedEvent {
        let event = self.events.recv().await;
        event.expect("the task runs as long as the follower exists")
    }
}

impl Drop for LogFollower {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Task {
    config: ClientConfig,
    /// The end of the last batch.
    position: AtomicU64,
    /// The number of chunks in which a voter has said that it is still waiting for its archive.
    delays: AtomicU64,
    events: mpsc::Sender<FollowedEvent>,
}

/// A voter that has answered.
struct Voter<'a> {
    member: &'a SegmentMember,
    node: &'a NodeClient,
    context: RequestContext,
}

impl Task {
    async fn run(mut self) {
        let seeds = self.config.clone();
        loop {
            let failure = match locate(&self.config, None, None, WaitFor::Most).await {
                Ok(located) => {
                    self.config = seeds.clone().with_members(&located.membership);
                    self.follow_any(&located).await
                }
                Err(error) => Some(FollowedEvent::Interrupted(error.to_string())),
            };
            if let Some(failure) = failure {
                let is_gap = matches!(failure, FollowedEvent::Gap(_));
                let _dropped = self.events.send(failure).await;
                tokio::time::sleep(if is_gap { GAP_PAUSE } else { PAUSE }).await;
            }
        }
    }

    fn position(&self) -> Lsn {
        Lsn(self.position.load(Ordering::Relaxed))
    }

    /// Tries the voters, beginning with the most complete one. Returns `None` if the search is to begin again immediately.
    async fn follow_any(&self, located: &LocatedVolume) -> Option<FollowedEvent> {
        let voters = voters(located);
        let (began_at, mut problems, mut gaps) = (self.position(), Vec::new(), 0);
        for voter in &voters {
            let error = tokio::select! {
                Err(error) = self.stream(voter) => error,
                () = self.until_others_are_ahead(&voters) => return None,
            };
            if self.position() > began_at {
                return None;
            }
            gaps += usize::from(error.refused().is_some_and(|it| it.reason == Refusal::OutOfRange));
            problems.push(format!("{} ({}) {error}", voter.member.node, voter.node.address));
            // Another search finds out sooner than five more timeouts whether the whole link is cut.
            if matches!(error, CallError::Unreachable(_) | CallError::TimedOut(_)) {
                break;
            }
        }
        Some(match problems.first() {
            Some(problem) if gaps == voters.len() && located.has_write_quorum() => {
                FollowedEvent::Gap(problem.clone())
            }
            Some(_) => FollowedEvent::Interrupted(problems.join("; ")),
            None => FollowedEvent::Interrupted("no storage node streams the log".to_owned()),
        })
    }

    async fn stream(&self, voter: &Voter<'_>) -> Result<std::convert::Infallible, CallError> {
        let request = v1::FollowLogRequest {
            context: Some(voter.context.into()),
            from_lsn: self.position().0,
        };
        let timeouts = &self.config.transport.timeouts;
        let mut chunks = within(
            timeouts.connect + timeouts.request,
            voter.node.wal().follow_log(request),
        )
        .await?;
        let mut origin = None;
        loop {
            let chunk = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
            let chunk = chunk.map_err(|_| CallError::TimedOut(CHUNK_TIMEOUT))??;
            let chunk = chunk.ok_or_else(|| CallError::Broken("the node ended the stream".to_owned()))?;
            if let Some(refused) = chunk.refused {
                return Err(CallError::refusal(refused));
            }
            if !chunk.lineage.is_empty() {
                let writer = chunk.writer.map(SourceWriter::try_from).transpose()?;
                origin = Some((Arc::new(lineage_from_wire(chunk.lineage)?), writer));
            }
            let (lineage, writer) = origin.clone().ok_or(WireError::Missing("the lineage"))?;
            let offered = OfferedLog {
                end: Lsn(chunk.durable_lsn),
                lineage,
                writer,
            };
            let batch = (!chunk.records.is_empty()).then_some(WalBatch {
                previous_end: Lsn(chunk.previous_end_lsn),
                end: Lsn(chunk.end_lsn),
                records: chunk.records,
                gaps: chunk.gaps,
            });
            let position = self.position();
            if let Some(WalBatch {
                previous_end, end, ..
            }) = batch
                && !(previous_end == position && position < end && end <= offered.end)
            {
                return Err(CallError::Malformed(format!(
                    "records from {previous_end} to {end} do not follow {position}"
                )));
            }
            if batch.is_none() && position < offered.end {
                self.delays.fetch_add(1, Ordering::Relaxed);
            }
            // The position moves together with the event, because this wait may be canceled.
            if let Ok(permit) = self.events.reserve().await {
                self.position.store(
                    batch.as_ref().map_or(position, |batch| batch.end).0,
                    Ordering::Relaxed,
                );
                permit.send(FollowedEvent::Log(offered, batch));
            }
        }
    }

    /// Returns when the stream has brought nothing for a while after another voter has reported a higher VDL.
    async fn until_others_are_ahead(&self, voters: &[Voter<'_>]) {
        let mut known = Lsn::INVALID;
        loop {
            let activity = || (self.position(), self.delays.load(Ordering::Relaxed));
            let (position, delays) = activity();
            tokio::time::sleep(IDLE_CHECK).await;
            if activity() != (position, delays) || self.events.capacity() < QUEUED_EVENTS {
                continue;
            }
            if known > position {
                return;
            }
            let mut answers = FuturesUnordered::from_iter(voters.iter().map(|voter| async {
                let request = v1::GetOutlookRequest {
                    context: Some(voter.context.into()),
                };
                within(IDLE_CHECK, voter.node.succession().get_outlook(request)).await
            }));
            while let Some(answer) = answers.next().await {
                known = known.max(answer.map_or(Lsn::INVALID, |outlook| Lsn(outlook.vdl)));
            }
        }
    }
}

fn voters(located: &LocatedVolume) -> Vec<Voter<'_>> {
    let mut found = Vec::from_iter(located.membership.members.iter().filter_map(|member| {
        let status = located.status(member.segment)?;
        let (node, _) = located.place_of(member)?;
        let context = RequestContext {
            volume: located.volume,
            epoch: Epoch::NONE,
            membership_version: located.membership.version,
            segment: member.segment,
        };
        Some((
            (status.started, status.vdl.min(status.scl)),
            Voter {
                member,
                node,
                context,
            },
        ))
    }));
    found.sort_by_key(|(progress, _)| std::cmp::Reverse(*progress));
    found.into_iter().map(|(_, voter)| voter).collect()
}
