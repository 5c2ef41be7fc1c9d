//! The lag of a replica whose redo is not making progress. The timestamps of replayed commits say nothing about that.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use types::Lsn;

/// The most positions to remember. Beyond that, the newest one stands for all later ones.
const MOST_MARKS: usize = 4096;

/// Durable positions that redo has not reached, and since when each has been known.
#[derive(Default, Debug)]
pub struct Backlog(VecDeque<(Lsn, Instant)>);

impl Backlog {
    /// Returns for how long log after `read_point` has been known to be durable.
    pub fn age(&mut self, durable: Lsn, read_point: Lsn, now: Instant) -> Duration {
        let is_full = self.0.len() >= MOST_MARKS;
        match self.0.back_mut() {
            Some((newest, _)) if is_full || *newest >= durable => *newest = durable.max(*newest),
            _ => self.0.push_back((durable, now)),
        }
        self.0.retain(|(lsn, _)| *lsn > read_point);
        self.0.front().map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_grows_while_redo_stands_and_not_while_the_writer_is_idle() {
        let start = Instant::now();
        let mut backlog = Backlog::default();
        let mut age = |durable, read_point, second| {
            backlog
                .age(Lsn(durable), Lsn(read_point), start + Duration::from_secs(second))
                .as_secs()
        };
        assert_eq!([age(10, 10, 0), age(10, 10, 60)], [0, 0]);
        assert_eq!([age(20, 10, 61), age(30, 10, 63), age(30, 10, 70)], [0, 2, 9]);
        assert_eq!([age(30, 20, 71), age(30, 30, 72)], [8, 0]);
    }
}
