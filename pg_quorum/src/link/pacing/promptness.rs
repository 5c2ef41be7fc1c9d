//! Which sessions commit again so soon that a batch may wait for all of them. No I/O, no clock.
//!
//! The link worker only counts arrivals, so it cannot tell the sessions that it has woken from others that commit at random.

use std::time::{Duration, Instant};

/// A commit earns a point if its session has worked for less time than its last commit has waited, and loses one otherwise.
const MOST_POINTS: u32 = 16;
const LEAST_POINTS: u32 = 4;
/// A session loses all its points after this time without a commit.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// What one session knows about its waits for the quorum, and the time between them.
#[derive(Debug)]
pub struct Promptness {
    woken_at: Option<Instant>,
    last_wait: Duration,
    points: u32,
}

impl Promptness {
    pub const NEW: Promptness = Promptness {
        woken_at: None,
        last_wait: Duration::ZERO,
        points: 0,
    };

    /// Notes that a commit begins to wait, and returns whether the session is prompt.
    pub fn on_commit(&mut self, now: Instant) -> bool {
        self.points = match self.woken_at.map(|at| now.saturating_duration_since(at)) {
            Some(pause) if pause < self.last_wait.min(LONGEST_PAUSE) => (self.points + 1).min(MOST_POINTS),
            Some(pause) if pause < LONGEST_PAUSE => self.points.saturating_sub(1),
            _ => 0,
        };
        self.points >= LEAST_POINTS
    }

    /// Notes that a commit has waited from `began` until `now`.
    pub fn on_woken(&mut self, began: Instant, now: Instant) {
        self.woken_at = Some(now);
        self.last_wait = now.saturating_duration_since(began);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a session is prompt after these pauses, if each commit waits for 3 ms.
    fn is_prompt(pauses_ms: &[u64]) -> bool {
        let (mut promptness, mut now) = (Promptness::NEW, Instant::now());
        let mut is_prompt = false;
        for &pause_ms in pauses_ms {
            let began = now + Duration::from_millis(pause_ms);
            is_prompt = promptness.on_commit(began);
            now = began + Duration::from_millis(3);
            promptness.on_woken(began, now);
        }
        is_prompt
    }

    #[test]
    fn a_session_is_prompt_if_it_usually_waits_longer_than_it_works() {
        assert!(is_prompt(&[2, 2, 9].repeat(20)));
        assert!(!is_prompt(&[9, 9, 2].repeat(20)));
        assert!(!is_prompt(&[2, 2]));
    }

    #[test]
    fn a_session_is_no_longer_prompt_after_a_long_pause() {
        assert!(!is_prompt(&[vec![2; 50], vec![200]].concat()));
    }
}
