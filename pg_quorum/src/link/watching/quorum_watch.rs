//! The messages for when the quorum is lost and when it is back, each logged once.
//!
//! The quorum is lost when too few segments answer. It is also lost when they answer but make nothing durable, because
//! disks are full or hang.

use std::time::{Duration, Instant};

use client::{LaneState, SegmentStats};

use crate::os::clock;
use crate::shared::SharedState;

/// How long without an answer from a write quorum counts as a lost quorum. Idle segments answer a heartbeat each
/// second.
const SILENT_AFTER: Duration = Duration::from_secs(4);
/// How long WAL may wait, with no other WAL becoming durable in the meantime, before the quorum counts as lost, too.
const STALLED_AFTER: Duration = Duration::from_secs(7);
/// The lowest speed to allow for. A record becomes durable only as a whole, so a large one may take longer.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 20;

#[derive(Debug)]
pub struct QuorumWatch {
    /// When a write quorum was last heard from, or when this watch began. The streams of each epoch start counting
    /// again.
    heard: Instant,
    lost_since: Option<Instant>,
}

/// The oldest WAL that is not durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Undurable {
    /// When it was handed over, or when other WAL last became durable, whichever is later.
    pub since: Instant,
    pub bytes: u64,
}

impl Undurable {
    /// Whether it has waited longer than any working node would need.
    fn is_stalled(&self, now: Instant) -> bool {
        let transfer = Duration::from_secs(self.bytes / SLOWEST_BYTES_PER_SECOND);
        now.saturating_duration_since(self.since) >= STALLED_AFTER + transfer
    }
}

impl QuorumWatch {
    pub fn new(now: Instant) -> QuorumWatch {
        QuorumWatch {
            heard: now,
            lost_since: None,
        }
    }

    pub fn is_lost(&self) -> bool {
        self.lost_since.is_some()
    }

    /// Compares with the previous look. Logs and publishes a change.
    pub fn look(
        &mut self,
        state: &SharedState,
        stats: impl FnOnce() -> Vec<SegmentStats>,
        heard: Option<Instant>,
        undurable: Option<Undurable>,
        now: Instant,
    ) {
        self.heard = heard.map_or(self.heard, |heard| heard.max(self.heard));
        let heard = self.heard;
        let silence = now.saturating_duration_since(heard);
        let is_silent = silence >= SILENT_AFTER;
        // Only silence is a sign that another compute may own the volume.
        state.set_quorum_silent_since(is_silent.then(|| clock::tick().before(silence)));
        let stalled = undurable.filter(|undurable| undurable.is_stalled(now));
        let lost_since = match (is_silent, stalled) {
            (true, _) => Some(heard),
            (false, stalled) => stalled.map(|undurable| undurable.since),
        };
        match (lost_since, self.lost_since) {
            (Some(since), None) => {
                self.lost_since = Some(since);
                let reasons = reasons(&stats());
                state.link_message.set(&format!("no write quorum: {reasons}"));
                state.set_quorum_lost(true);
                let what = match is_silent {
                    true => "fewer than four of six storage nodes answer",
                    false => "fewer than four of six storage nodes make WAL durable",
                };
                pgrx::warning!("pg_quorum: {what}, commits wait: {reasons}");
            }
            (None, Some(since)) => {
                self.lost_since = None;
                state.set_quorum_lost(false);
                state.link_message.set("");
                let lasted = now.saturating_duration_since(since).as_secs();
                pgrx::log!(
                    "pg_quorum: four storage nodes make WAL durable again after {lasted} s; commits continue"
                );
            }
            _ => {}
        }
    }
}

/// Returns what is wrong with each segment that does not stream.
fn reasons(stats: &[SegmentStats]) -> String {
    let reason = |segment: &SegmentStats| {
        let member = &segment.member;
        let why = if segment.message.is_empty() {
            "does not answer"
        } else {
            &segment.message
        };
        format!("{} ({}, {}): {why}", member.node, member.address, segment.state)
    };
    let reasons: Vec<String> = stats
        .iter()
        .filter(|segment| segment.state != LaneState::Streaming)
        .map(reason)
        .collect();
    if reasons.is_empty() {
        "connected nodes do not answer in time".to_owned()
    } else {
        reasons.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_record_may_take_longer_than_a_small_one() {
        let since = Instant::now();
        let after = |seconds| since + Duration::from_secs(seconds);
        let small = Undurable { since, bytes: 8192 };
        assert!(!small.is_stalled(after(6)));
        assert!(small.is_stalled(after(7)));
        let large = Undurable {
            since,
            bytes: 400 << 20,
        };
        assert!(!large.is_stalled(after(100)));
        assert!(large.is_stalled(after(107)));
    }
}
