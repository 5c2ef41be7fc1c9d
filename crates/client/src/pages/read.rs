//! One read: candidates in order, at most two requests at a time.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorum::shares::ZONES;
use quorum::{QuorumSet, Refusal};
use types::{PageKey, Share};

use super::PageReader;
use super::choose::{self, RequestEnd};
use crate::{CallError, Fenced};

/// Requests of one read that may be under way at the same time: one more than a zone has segments.
const MAX_UNDER_WAY: usize = 3;
/// How many times as long to wait for two segments as for one. If both are late, all may be busy, and a third request adds to that.
const HEDGE_BACKOFF: u32 = 8;
/// How long to pause before asking the segments again when all of them have failed.
const PAUSE: Duration = Duration::from_millis(50);

/// Why pages could not be read.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PageError {
    /// Time ran out. Contains each segment's last failure.
    #[error("no storage node could answer:\n{}", .0.join("\n"))]
    NoAnswer(Vec<String>),
    /// Every segment that answered reports that the page cannot be built, and they are all that exist or a read quorum.
    /// Waiting does not help.
    #[error("{0}")]
    CannotBeBuilt(String),
    /// The volume belongs to a later epoch.
    #[error("the volume was taken over: {0}")]
    Fenced(Fenced),
}

/// A question that a single segment can answer.
pub(super) trait Question: Copy + Send + Sync {
    type Answer: Send;
    /// The size of the question. A segment is expected to take as long as it did for other questions of this size.
    fn blocks(&self) -> usize;
    /// How long to keep asking one segment after the other. It begins again while a segment copies a database.
    fn patience(&self) -> Duration;
    /// A page whose holders can answer.
    fn page(&self) -> Option<PageKey>;

    /// The number of pages in the answer.
    fn pages(answer: &Self::Answer) -> usize;
    /// Asks the member with this index.
    fn ask(
        self,
        reader: &PageReader,
        index: usize,
    ) -> impl Future<Output = Result<Self::Answer, SegmentFailure>> + Send;
}

/// Why one segment could not answer.
pub(super) enum SegmentFailure {
    Call(CallError),
    Page(String),
}

impl SegmentFailure {
    fn is_refusal(&self, reason: Refusal) -> bool {
        matches!(self, SegmentFailure::Call(CallError::Refused(refused)) if refused.reason == reason)
    }
}

pub(super) async fn read<Q: Question>(reader: &PageReader, question: Q) -> Result<Q::Answer, PageError> {
    let mut deadline = Instant::now() + question.patience();
    let share = question.page().and_then(|page| reader.share_of(&page));
    let holders = reader.holders(share);
    loop {
        let failures = match round(reader, &holders, question, deadline).await {
            Ok(answer) => return Ok(answer),
            Err(failures) => failures,
        };
        if let Some(fenced) = fenced(reader, &failures) {
            return Err(PageError::Fenced(fenced));
        }
        if let Some(message) = cannot_be_built(reader, share, &failures) {
            return Err(PageError::CannotBeBuilt(message));
        }
        if let Some(share) = share
            && failures
                .iter()
                .any(|(_, failure)| failure.is_refusal(Refusal::OutOfRange))
            && let Ok(answer) = round(reader, &reader.former_holders(share), question, deadline).await
        {
            return Ok(answer);
        }
        if failures
            .iter()
            .any(|(_, failure)| failure.is_refusal(Refusal::Copying))
        {
            deadline = Instant::now() + question.patience();
        } else if Instant::now() + PAUSE >= deadline || (question.page().is_some() && reader.is_outdated()) {
            return Err(PageError::NoAnswer(describe(reader, &failures)));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks each segment at most once.
async fn round<Q: Question>(
    reader: &PageReader,
    holders: &[usize],
    question: Q,
    deadline: Instant,
) -> Result<Q::Answer, Vec<(usize, SegmentFailure)>> {
    let mut candidates = reader.order(holders, question.blocks(), Instant::now());
    let mut under_way = FuturesUnordered::new();
    let mut failures = Vec::new();
    let mut hedge_after = Duration::ZERO;
    loop {
        if under_way.is_empty() {
            let Some(index) = candidates.pop_front() else {
                return Err(failures);
            };
            if let Some(&next) = candidates.front() {
                let [asked, next] = [index, next].map(|index| &reader.segments[index].standing);
                hedge_after = choose::hedge_after(asked, next, question.blocks(), Instant::now());
            }
            under_way.push(ask(reader, index, question, false));
        }
        let may_hedge = under_way.len() < MAX_UNDER_WAY && !candidates.is_empty();
        let backoff = if under_way.len() > 1 { HEDGE_BACKOFF } else { 1 };
        tokio::select! {
            biased;
            Some((index, answer)) = under_way.next() => match answer {
                Ok(answer) => return Ok(answer),
                Err(failure) => failures.push((index, failure)),
            },
            () = tokio::time::sleep(hedge_after * backoff), if may_hedge => {
                if let Some(index) = candidates.pop_front() {
                    under_way.push(ask(reader, index, question, true));
                }
            }
            () = tokio::time::sleep_until(deadline.into()) => {
                return Err(failures);
            }
        }
    }
}

/// Counts a request as under way until it is answered or dropped.
struct UnderWay<'a> {
    reader: &'a PageReader,
    index: usize,
    blocks: usize,
    since: Instant,
    end: RequestEnd,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        let took = self.since.elapsed();
        self.reader.segments[self.index]
            .standing
            .lock()
            .on_done(self.blocks, took, self.end);
    }
}

async fn ask<Q: Question>(
    reader: &PageReader,
    index: usize,
    question: Q,
    is_hedge: bool,
) -> (usize, Result<Q::Answer, SegmentFailure>) {
    let segment = &reader.segments[index];
    segment.standing.lock().on_asked(is_hedge);
    let mut under_way = UnderWay {
        reader,
        index,
        blocks: question.blocks(),
        since: Instant::now(),
        end: RequestEnd::Dropped,
    };
    let answer = question.ask(reader, index).await;
    under_way.end = RequestEnd::Answered;
    let took = under_way.since.elapsed();
    drop(under_way);
    let mut standing = segment.standing.lock();
    match &answer {
        Ok(answer) => standing.on_answer(Q::pages(answer), took),
        Err(failure) => standing.on_failure(failure.to_string(), Instant::now()),
    }
    (index, answer)
}

impl From<CallError> for SegmentFailure {
    fn from(error: CallError) -> SegmentFailure {
        SegmentFailure::Call(error)
    }
}

impl std::fmt::Display for SegmentFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            SegmentFailure::Call(error) => error.fmt(f),
            SegmentFailure::Page(message) => f.write_str(message),
        }
    }
}

/// Returns the later epoch if the segments that have not refused because of it are no longer a write quorum: the volume
/// may have been taken over. A later epoch of the same writer does not count, because the reader is about to use it as
/// well.
fn fenced(reader: &PageReader, failures: &[(usize, SegmentFailure)]) -> Option<Fenced> {
    let attachment = reader.attachment();
    let later = |index: usize| {
        failures.iter().find_map(|(failed, failure)| match failure {
            SegmentFailure::Call(CallError::Refused(refused))
                if *failed == index
                    && refused.reason == Refusal::LowerEpoch
                    && refused.promised.writer != attachment.epoch.writer =>
            {
                Some(Fenced {
                    epoch: refused.promised.number,
                    owner: refused.owner.clone(),
                })
            }
            _ => None,
        })
    };
    let is_open = QuorumSet::of(&attachment.membership).is_write_quorum(|segment| {
        let index = reader
            .segments
            .iter()
            .position(|asked| asked.member.segment == segment);
        index.is_none_or(|index| later(index).is_none())
    });
    // A page member is given only epochs that a write quorum has promised.
    let mut page_members = reader.membership.members.len()..reader.segments.len();
    if is_open && page_members.all(|index| later(index).is_none()) {
        return None;
    }
    (0..reader.segments.len())
        .filter_map(later)
        .max_by_key(|fenced| fenced.epoch)
}

/// Returns the reason if every segment was asked and all that could answer reported that the page cannot be built.
/// Unreachable segments may have good copies, unless a read quorum has failed alike: then the cause is in the log, which all share.
/// Of a share, three holders must have failed for that.
fn cannot_be_built(
    reader: &PageReader,
    share: Option<Share>,
    failures: &[(usize, SegmentFailure)],
) -> Option<String> {
    if failures.len() < reader.holders(share).len() {
        return None;
    }
    let (mut message, mut failed, mut is_any_unreachable) = (None, Vec::new(), false);
    for (index, failure) in failures {
        match failure {
            SegmentFailure::Page(text) => {
                message = Some(text.clone());
                failed.push(reader.segments[*index].member.segment);
            }
            SegmentFailure::Call(CallError::Unreachable(_) | CallError::NotANode(_)) => {
                is_any_unreachable = true
            }
            SegmentFailure::Call(CallError::Refused(refused)) if refused.reason == Refusal::NotMember => {}
            SegmentFailure::Call(_) => return None,
        }
    }
    let quorum = QuorumSet::of(&reader.attachment().membership);
    let is_in_the_log = match share {
        Some(_) => failed.len() >= ZONES,
        None => quorum.is_read_quorum(|segment| failed.contains(&segment)),
    };
    message.filter(|_| !is_any_unreachable || is_in_the_log)
}

fn describe(reader: &PageReader, failures: &[(usize, SegmentFailure)]) -> Vec<String> {
    if failures.is_empty() {
        return vec!["no answer in time".to_owned()];
    }
    failures
        .iter()
        .map(|(index, failure)| {
            let address = &reader.segments[*index].place().node.address;
            format!("{} ({address}) {failure}", reader.segments[*index].member.node)
        })
        .collect()
}
