//! The messages for segments that leave or come back.

use std::collections::BTreeMap;

use client::{LaneState, SegmentStats};
use types::SegmentId;

/// The state of each segment that was last logged. At first all of them count as in order, which is not logged.
#[derive(Debug, Default)]
pub struct SegmentWatch {
    segments: BTreeMap<SegmentId, Watched>,
}

#[derive(Clone, Copy, Debug)]
struct Watched {
    logged: LaneState,
    seen: LaneState,
}

const IN_ORDER: Watched = Watched {
    logged: LaneState::Streaming,
    seen: LaneState::Streaming,
};

impl SegmentWatch {
    /// Returns lines for the log: one for each segment whose state differs from the one that was last logged, both now
    /// and at the previous look. So a connection that is immediately made again is not reported.
    pub fn look(&mut self, stats: &[SegmentStats]) -> Vec<String> {
        let before = std::mem::take(&mut self.segments);
        let mut lines = Vec::new();
        for segment in stats {
            let mut watched = before.get(&segment.member.segment).copied().unwrap_or(IN_ORDER);
            if watched.look(segment.state) {
                lines.push(line(segment));
            }
            self.segments.insert(segment.member.segment, watched);
        }
        lines
    }
}

impl Watched {
    fn look(&mut self, state: LaneState) -> bool {
        let has_lasted = std::mem::replace(&mut self.seen, state) == state;
        let is_news = has_lasted && state != self.logged;
        if is_news {
            self.logged = state;
        }
        is_news
    }
}

fn line(segment: &SegmentStats) -> String {
    let member = &segment.member;
    let reason = match segment.message.as_str() {
        "" => String::new(),
        message => format!(": {message}"),
    };
    format!(
        "storage node {} ({}) is now {}{reason}",
        member.node, member.address, segment.state
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_that_lasts_is_told_once() {
        use LaneState::{Connecting, Joining, Streaming};
        let mut watched = IN_ORDER;
        let told: Vec<bool> = [
            Streaming, Connecting, Streaming, Streaming, Connecting, Connecting, Connecting, Joining,
            Joining, Streaming, Streaming, Streaming,
        ]
        .into_iter()
        .map(|state| watched.look(state))
        .collect();
        let news: Vec<usize> = (0..told.len()).filter(|look| told[*look]).collect();
        assert_eq!(news, [5, 8, 10]);
    }
}
