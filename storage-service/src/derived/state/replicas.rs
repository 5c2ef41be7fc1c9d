//! The positions at which replicas read. They move on with the log.
//!
//! Unlike a pin, such a position keeps everything readable from there on. Rounds of coalescing stop there as long as
//! the node has enough memory. After that, only pages stay readable ([`super::past_round`]). A replica requests its current
//! position again and again. If it stops doing so, its last position is forgotten after some time.

use std::time::{Duration, Instant};

use types::{ComputeId, Lsn};

/// How long a position is kept after it was requested. A replica requests it every second, and needs a moment to start.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The part of the state that a replica reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reads {
    /// Also sizes and the compute image, while it starts.
    Everything,
    Pages,
}

#[derive(Debug)]
struct Position {
    by: ComputeId,
    lsn: Lsn,
    reads: Reads,
    until: Instant,
}

/// The position of each replica.
#[derive(Debug, Default)]
pub struct ReplicaPositions(Vec<Position>);

impl ReplicaPositions {
    /// Keeps a replica's position, in place of its previous one.
    pub fn keep(&mut self, by: ComputeId, lsn: Lsn, reads: Reads, now: Instant) {
        self.0
            .retain(|position| position.by != by && position.until > now);
        let until = now + KEPT_FOR;
        self.0.push(Position {
            by,
            lsn,
            reads,
            until,
        });
    }

    /// Returns the lowest position at or above `from`.
    pub fn lowest(&self, from: Lsn, now: Instant) -> Option<Lsn> {
        self.kept(from, now).map(|position| position.lsn).min()
    }

    /// The same among the replicas that read only pages.
    pub fn lowest_of_pages(&self, from: Lsn, now: Instant) -> Option<Lsn> {
        let of_pages = self
            .kept(from, now)
            .filter(|position| position.reads == Reads::Pages);
        of_pages.map(|position| position.lsn).min()
    }

    fn kept(&self, from: Lsn, now: Instant) -> impl Iterator<Item = &Position> {
        self.0
            .iter()
            .filter(move |position| position.until > now && position.lsn >= from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_has_one_position_until_it_stops_asking() {
        let start = Instant::now();
        let (one, other) = (ComputeId::random(), ComputeId::random());
        let mut positions = ReplicaPositions::default();
        let lowest = |positions: &ReplicaPositions, after| positions.lowest(Lsn(50), start + after);
        positions.keep(one, Lsn(100), Reads::Pages, start);
        positions.keep(other, Lsn(200), Reads::Pages, start + KEPT_FOR / 2);
        assert_eq!(lowest(&positions, KEPT_FOR / 2), Some(Lsn(100)));
        positions.keep(one, Lsn(300), Reads::Pages, start + KEPT_FOR / 2);
        assert_eq!(lowest(&positions, KEPT_FOR), Some(Lsn(200)));
        assert_eq!(lowest(&positions, 2 * KEPT_FOR), None);
    }

    #[test]
    fn a_position_that_is_lost_holds_nothing_back() {
        let now = Instant::now();
        let mut positions = ReplicaPositions::default();
        positions.keep(ComputeId::random(), Lsn(100), Reads::Pages, now);
        assert_eq!(positions.lowest(Lsn(101), now), None);
    }
}
