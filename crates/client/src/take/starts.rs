//! Sends Start to all segments at the same time, and repeats it until each has reached the epoch's start.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorum::segment::StartProgress;
use quorum::writer::{Takeover, Verdict};
use types::{Lsn, SegmentId};

use super::Roster;
use super::promises::obstacle;
use crate::channel::NodeClient;
use crate::{CallError, Timeouts, join};

/// How long to wait for the other segments after a write quorum has started. The appender continues with those that do
/// not finish.
const GRACE: Duration = Duration::from_millis(200);
/// How long to pause between two attempts at a segment that does not answer.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a segment may fetch log from its peers before this is reported.
const SLOW: Duration = Duration::from_secs(3);

/// How much the Starts have cut.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Cuts {
    pub bytes: u64,
    pub segments: usize,
}

/// Starts the epoch on every segment where that is possible, until `takeover` holds the volume or cannot hold it, or
/// the deadline has passed.
pub(crate) async fn start_on_all(
    takeover: &mut Takeover,
    roster: &Roster,
    timeouts: &Timeouts,
    deadline: Instant,
    progress: &dyn Fn(&str),
) -> Cuts {
    let has_promised = |segment| takeover.promised().any(|(promised, _)| promised == segment);
    let mut starts: FuturesUnordered<_> = roster
        .segments()
        .map(|(segment, node)| {
            let starter = Starter {
                node: node.clone(),
                name: roster.name(segment),
                promise: (!has_promised(segment)).then(|| takeover.promise_request(segment)),
                start: takeover.start_request(segment),
                timeouts,
                deadline,
                progress,
            };
            async move { (segment, starter.run().await) }
        })
        .collect();
    let mut cuts = Cuts::default();
    let mut patience = Duration::MAX;
    loop {
        let next: Option<(SegmentId, Result<StartProgress, CallError>)> = match patience {
            Duration::MAX => starts.next().await,
            patience => tokio::time::timeout(patience, starts.next())
                .await
                .unwrap_or(None),
        };
        let Some((segment, answer)) = next else {
            return cuts;
        };
        if let Ok(progress) = &answer
            && progress.cut_bytes > 0
        {
            cuts.bytes += progress.cut_bytes;
            cuts.segments += 1;
        }
        takeover.on_start(segment, answer.map_err(obstacle));
        match takeover.start_verdict() {
            Verdict::Wait => {}
            Verdict::Held => patience = GRACE,
            _ => return cuts,
        }
    }
}

/// Brings one segment into the epoch.
struct Starter<'a> {
    node: NodeClient,
    name: String,
    /// Set if the segment has not promised yet.
    promise: Option<quorum::segment::PromiseRequest>,
    start: quorum::segment::StartRequest,
    timeouts: &'a Timeouts,
    deadline: Instant,
    progress: &'a dyn Fn(&str),
}

impl Starter<'_> {
    /// Runs until the segment has started or refuses, or the deadline has passed.
    async fn run(mut self) -> Result<StartProgress, CallError> {
        let mut told_at = Instant::now();
        loop {
            match self.ask().await {
                Ok(progress) if progress.started => return Ok(progress),
                Ok(progress) => {
                    if Instant::now() >= self.deadline {
                        return Ok(progress);
                    }
                    if told_at.elapsed() > SLOW {
                        told_at = Instant::now();
                        self.report_scl(progress.scl);
                    }
                }
                Err(error) => {
                    if !error.may_succeed_later() || Instant::now() >= self.deadline {
                        return Err(error);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn ask(&mut self) -> Result<StartProgress, CallError> {
        if let Some(promise) = &self.promise {
            join::promise(&self.node, promise.clone(), self.timeouts).await?;
            self.promise = None;
        }
        join::start(&self.node, self.start.clone(), self.timeouts).await
    }

    fn report_scl(&self, scl: Lsn) {
        let wanted = self
            .start
            .history
            .last()
            .map_or(Lsn::INVALID, |last| last.start_lsn);
        (self.progress)(&format!(
            "{} is fetching log from its peers: has log up to {scl}, needs {wanted}",
            self.name
        ));
    }
}
