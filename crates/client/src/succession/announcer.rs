//! Announces a server to the segments again and again. No segment waits for another.

use std::time::Duration;

use proto::v1;
use quorum::succession::{Announcement, Outlook, Outlooks};
use quorum::{Monotonic, RequestContext};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use types::{Epoch, Membership, SegmentId};

use super::{lease_clock, outlook_of};
use crate::channel::NodeClient;
use crate::{Attachment, ConfigError, Transport};

/// How often to announce a server.
const INTERVAL: Duration = Duration::from_millis(300);
/// The same for a replica with a claim, which waits for the writer or for a rival.
const CLAIM_INTERVAL: Duration = Duration::from_millis(15);
/// The same for a writer that is idle and has no replicas. Its listing and the answers must not get too old in between.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How many round trips a far segment adds to a lease: one by which announcements may be rarer, and one for a lost packet.
const LEASE_ROUND_TRIPS: u32 = 2;
/// A shorter round trip adds nothing.
const FAR: Duration = Duration::from_millis(10);
/// The distance is the shortest of this many round trips, so that a stall does not count.
const DISTANCE_SAMPLES: usize = 16;
/// The most answers that may wait to be recorded.
const QUEUED_ANSWERS: usize = 16;

struct Answer {
    segment: SegmentId,
    outlook: Outlook,
    asked_at: Monotonic,
}

/// What the tasks announce, and how often.
#[derive(Clone)]
struct Instructions {
    announcement: Announcement,
    is_idle: bool,
}

/// The tasks that announce one server, and the answers that they have received. Dropping it ends the tasks.
pub struct Announcer {
    transport: Transport,
    instructions: watch::Sender<Instructions>,
    /// The epoch and the addresses that the tasks use.
    target: Option<(Epoch, Membership)>,
    tasks: JoinSet<()>,
    sender: mpsc::Sender<Answer>,
    answers: mpsc::Receiver<Answer>,
    outlooks: Outlooks,
}

impl Announcer {
    /// Begins to announce, on the current tokio runtime.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn start(
        attachment: &Attachment,
        announcement: Announcement,
        transport: Transport,
    ) -> Result<Announcer, ConfigError> {
        let (sender, answers) = mpsc::channel(QUEUED_ANSWERS);
        let mut announcer = Announcer {
            transport,
            instructions: watch::Sender::new(Instructions {
                announcement,
                is_idle: false,
            }),
            target: None,
            tasks: JoinSet::new(),
            sender,
            answers,
            outlooks: Outlooks::new(attachment.quorum()),
        };
        announcer.follow(attachment)?;
        Ok(announcer)
    }

    /// Continues with the epoch, the members and the addresses of `attachment`.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn follow(&mut self, attachment: &Attachment) -> Result<(), ConfigError> {
        let target = Some((attachment.epoch, attachment.membership.clone()));
        if self.target == target {
            return Ok(());
        }
        let mut tasks = JoinSet::new();
        for member in &attachment.membership.members {
            tasks.spawn(announce_to(
                NodeClient::new(&member.address, &self.transport)?,
                attachment.context(member.segment),
                self.instructions.subscribe(),
                self.sender.clone(),
            ));
        }
        self.outlooks.set_quorum(attachment.quorum());
        (self.target, self.tasks) = (target, tasks);
        Ok(())
    }

    /// Replaces the announcement. A change of the claim or the lease is sent immediately, and the rest when it is due.
    pub fn set(&self, new: Announcement) {
        self.instructions.send_if_modified(|instructions| {
            let current = &mut instructions.announcement;
            let is_urgent = (current.report.claim, current.lease) != (new.report.claim, new.lease);
            *current = new;
            is_urgent
        });
    }

    /// Lets a writer that no replica could succeed announce itself less often. Its lease gets longer by as much as the interval
    /// does, so that it bears the same delays. The recorded answers leave that addition out, because the next announcement may
    /// take it back.
    pub fn set_idle(&self, is_idle: bool) {
        self.instructions.send_if_modified(|instructions| {
            std::mem::replace(&mut instructions.is_idle, is_idle) != is_idle
        });
    }

    /// Waits for answers, at most for `longest`, and records them. No answer is lost if the wait is canceled.
    pub async fn receive(&mut self, longest: Duration) {
        let mut answers = Vec::new();
        let receiving = self.answers.recv_many(&mut answers, QUEUED_ANSWERS);
        // Silence shows in the age of the answers.
        let _ = tokio::time::timeout(longest, receiving).await;
        for answer in answers {
            self.outlooks
                .record(answer.segment, answer.outlook, answer.asked_at, lease_clock());
        }
    }

    /// Returns the recorded answers. Their times are those of [`lease_clock`].
    pub fn outlooks(&self) -> &Outlooks {
        &self.outlooks
    }
}

async fn announce_to(
    node: NodeClient,
    context: RequestContext,
    mut instructions: watch::Receiver<Instructions>,
    answers: mpsc::Sender<Answer>,
) {
    let mut round_trips = [Duration::ZERO; DISTANCE_SAMPLES];
    loop {
        let Instructions {
            mut announcement,
            is_idle,
        } = instructions.borrow_and_update().clone();
        let interval = match announcement.report.claim {
            Some(_) => CLAIM_INTERVAL,
            None if is_idle => IDLE_INTERVAL,
            None => INTERVAL,
        };
        let addition = interval.saturating_sub(INTERVAL);
        announcement.lease = lease_at_distance(announcement.lease, &round_trips) + addition;
        let request = v1::AnnounceRequest::from((context, announcement));
        let asked_at = lease_clock();
        let outcome = outlook_of(node.succession().announce(request)).await;
        // All tasks are due at the same moments, so that their thread wakes once.
        let elapsed = lease_clock().0.as_nanos() % interval.as_nanos();
        let mut pause = interval - Duration::from_nanos_u128(elapsed);
        // Failures are reported by those who send log to the segment, or read from it.
        if let Ok(mut outlook) = outcome {
            round_trips.rotate_right(1);
            round_trips[0] = asked_at.until(lease_clock());
            if !outlook.lease_remaining.is_zero() {
                pause = pause.min(outlook.lease_remaining);
            }
            outlook.lease_remaining = outlook.lease_remaining.saturating_sub(addition);
            let answer = Answer {
                segment: context.segment,
                outlook,
                asked_at,
            };
            if answers.send(answer).await.is_err() {
                return;
            }
        }
        if let Ok(Err(_dropped)) = tokio::time::timeout(pause, instructions.changed()).await {
            return;
        }
    }
}

/// Returns the lease to request from a segment. The first round trip includes connecting, and missing ones are zero.
fn lease_at_distance(lease: Duration, round_trips: &[Duration]) -> Duration {
    let measured = round_trips.iter().filter(|time| !time.is_zero());
    match measured.clone().min() {
        Some(&distance) if distance >= FAR && measured.count() > 1 && !lease.is_zero() => {
            lease + LEASE_ROUND_TRIPS * distance
        }
        _ => lease,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distance_lengthens_a_lease_and_none_keeps_it_from_being_given_up() {
        let lease = |lease_ms, round_trips_ms: [u64; 3]| {
            lease_at_distance(
                Duration::from_millis(lease_ms),
                &round_trips_ms.map(Duration::from_millis),
            )
            .as_millis()
        };
        assert_eq!(lease(1500, [90, 80, 300]), 1660);
        assert_eq!(lease(1500, [900, 1, 30]), 1500);
        assert_eq!(lease(1500, [300, 0, 0]), 1500);
        assert_eq!(lease(0, [90, 80, 300]), 0);
    }
}
