//! How far a follower is behind its source, by the relay's clock alone.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorum::follow::{FollowerListing, FollowerReport, FollowerState};
use types::Lsn;

use super::OfferedLog;

/// The most positions to remember. Later ones count as of the moment at which there is room for them.
const MAX_MARKS: usize = 4096;
/// How long the source may be silent before the follower counts as disconnected. It sends something twice a second.
const SILENCE_LIMIT: Duration = Duration::from_secs(3);

pub(super) struct Progress {
    report: FollowerReport,
    /// When the source's end was last reported, and how old that report was then.
    heard: (Instant, Duration),
    /// Ends of the source's log that the follower has not reached, and when they were reported.
    marks: VecDeque<(Lsn, Instant)>,
}

impl Progress {
    /// `last` is the report of the previous relay, which may have known more of the source than this one ever will.
    pub fn new(mut report: FollowerReport, last: Option<FollowerListing>, now: Instant) -> Progress {
        let mut silence = Duration::ZERO;
        if let Some(last) = last {
            report.source_vdl = last.report.source_vdl;
            silence = last.report.source_silence.saturating_add(last.age);
        }
        Progress {
            report,
            heard: (now, silence),
            marks: VecDeque::new(),
        }
    }

    /// `is_pending` if the source has offered more than it has sent so far. Then it may yet turn out to lack the next record.
    pub fn on_offer(&mut self, offered: &OfferedLog, is_pending: bool, now: Instant) {
        let report = &mut self.report;
        let is_news = self.marks.back().map_or(report.vdl, |(end, _)| *end) < offered.end;
        if is_news && self.marks.len() < MAX_MARKS {
            self.marks.push_back((offered.end, now));
        }
        report.source_vdl = report.source_vdl.max(offered.end);
        if is_pending && report.state != FollowerState::Streaming {
            return;
        }
        report.state = FollowerState::Streaming;
        report.message.clear();
        report.writer.clone_from(&offered.writer);
        self.heard = (now, Duration::ZERO);
    }

    pub fn on_problem(&mut self, state: FollowerState, message: String) {
        (self.report.state, self.report.message, self.report.writer) = (state, message, None);
    }

    /// Returns the report for a follower whose log is durable up to `vdl`.
    pub fn report(&mut self, vdl: Lsn, now: Instant) -> FollowerReport {
        self.report.vdl = self.report.vdl.max(vdl);
        while self.marks.pop_front_if(|(end, _)| *end <= vdl).is_some() {}
        let silence = now
            .saturating_duration_since(self.heard.0)
            .saturating_add(self.heard.1);
        if self.report.state == FollowerState::Streaming && silence >= SILENCE_LIMIT {
            self.on_problem(
                FollowerState::Disconnected,
                "no log has arrived for several seconds".to_owned(),
            );
        }
        let waiting = self
            .marks
            .front()
            .map(|(_, at)| now.saturating_duration_since(*at));
        self.report.source_silence = silence;
        self.report.lag = match self.report.state {
            FollowerState::Streaming => waiting.unwrap_or_default(),
            _ => waiting.unwrap_or_default().max(silence),
        };
        self.report.clone()
    }
}
