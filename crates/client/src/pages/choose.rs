//! Chooses which segment to ask. No I/O, no clock.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use types::SegmentMember;

use super::ReadStats;
use super::latency::Latency;
use crate::LatencyStats;

/// The most blocks in a small request. The latencies of small and large requests are tracked separately.
const SMALL_BLOCKS: usize = 4;
/// One request in this many goes to a segment that is not the best.
const EXPLORE_ONE_IN: u32 = 50;
/// How many requests in flight make a segment look twice as slow.
const BUSY: u32 = 4;
/// The shortest time to wait before sending a second request.
const HEDGE_AT_LEAST: Duration = Duration::from_millis(2);
/// How long to wait before sending a second request while the segment's percentile is unknown.
const HEDGE_UNKNOWN: Duration = Duration::from_millis(30);
/// How long to avoid a segment after its first failure. This doubles with each further failure.
const FIRST_REST: Duration = Duration::from_millis(100);
const LONGEST_REST: Duration = Duration::from_secs(5);
const MAX_LATENCY_US: u64 = 60_000_000;

/// What the reader knows about one segment.
#[derive(Debug)]
pub(super) struct Standing {
    small: Latency,
    large: Latency,
    under_way: u32,
    rests_until: Option<Instant>,
    rest: Duration,
    histogram_us: Histogram<u64>,
    pages: u64,
    requests: u64,
    failures: u64,
    hedges: u64,
    message: String,
}

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestEnd {
    /// The segment answered, with pages or with a failure.
    Answered,
    /// The answer was no longer needed.
    Dropped,
}

/// A segment's place in the order. Resting segments come last. Otherwise, the expected latency decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    rests: bool,
    expected: Duration,
}

impl Standing {
    pub fn new() -> Standing {
        Standing {
            small: Latency::new(),
            large: Latency::new(),
            under_way: 0,
            rests_until: None,
            rest: FIRST_REST,
            histogram_us: Histogram::new_with_max(MAX_LATENCY_US, 2).expect("constant bounds"),
            pages: 0,
            requests: 0,
            failures: 0,
            hedges: 0,
            message: String::new(),
        }
    }

    fn latency(&mut self, blocks: usize) -> &mut Latency {
        if blocks <= SMALL_BLOCKS {
            &mut self.small
        } else {
            &mut self.large
        }
    }

    pub fn rank(&mut self, blocks: usize, now: Instant) -> Rank {
        let busy = self.under_way;
        Rank {
            rests: self.rests_until.is_some_and(|until| now < until),
            expected: self.latency(blocks).average() * (BUSY + busy) / BUSY,
        }
    }

    /// Returns the time after which this segment's answer is unusually late.
    fn late_after(&mut self, blocks: usize) -> Duration {
        self.latency(blocks)
            .p95()
            .unwrap_or(HEDGE_UNKNOWN)
            .max(HEDGE_AT_LEAST)
    }

    pub fn on_asked(&mut self, is_hedge: bool) {
        self.under_way += 1;
        self.requests += 1;
        self.hedges += u64::from(is_hedge);
    }

    /// Must be called at the end of every request.
    pub fn on_done(&mut self, blocks: usize, took: Duration, end: RequestEnd) {
        self.under_way -= 1;
        let latency = self.latency(blocks);
        // A dropped request would have taken longer. That is informative if it had already lasted long, but not if it
        // was sent just before the other segment's answer came.
        if end == RequestEnd::Answered || took > latency.average() {
            latency.record(took);
        }
    }

    pub fn on_answer(&mut self, pages: usize, took: Duration) {
        self.pages += pages as u64;
        self.rests_until = None;
        self.rest = FIRST_REST;
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.histogram_us.saturating_record(micros);
    }

    pub fn on_failure(&mut self, message: String, now: Instant) {
        self.failures += 1;
        self.message = message;
        self.rests_until = Some(now + self.rest);
        self.rest = (self.rest * 2).min(LONGEST_REST);
    }

    pub fn stats(&self, member: &SegmentMember) -> ReadStats {
        ReadStats {
            member: member.clone(),
            pages: self.pages,
            requests: self.requests,
            failures: self.failures,
            hedges: self.hedges,
            latency: LatencyStats::of(&self.histogram_us),
            message: self.message.clone(),
        }
    }
}

/// Returns indexes in the order of their ranks. For one `dice` in [`EXPLORE_ONE_IN`], another segment that does not
/// rest comes first.
pub(super) fn order(ranks: impl Iterator<Item = Rank>, dice: u32) -> Vec<usize> {
    let mut ranked: Vec<(Rank, usize)> = ranks.zip(0..).collect();
    ranked.sort_unstable();
    let awake = ranked.iter().filter(|(rank, _)| !rank.rests).count();
    if dice.is_multiple_of(EXPLORE_ONE_IN) && awake > 1 {
        let other = 1 + (dice / EXPLORE_ONE_IN) as usize % (awake - 1);
        ranked[..=other].rotate_right(1);
    }
    ranked.into_iter().map(|(_, index)| index).collect()
}

/// Returns how long to wait for `asked` before asking `next` as well: until it is late, or a better `next` would be.
///
/// A slow segment's own percentile would not do. Its dropped requests last a little longer than this wait, so the wait would grow until
/// readers wait for that segment's answers.
pub(super) fn hedge_after(
    asked: &Mutex<Standing>,
    next: &Mutex<Standing>,
    blocks: usize,
    now: Instant,
) -> Duration {
    let [asked_rank, next_rank] = [asked, next].map(|standing| standing.lock().rank(blocks, now));
    let own = asked.lock().late_after(blocks);
    match next_rank < asked_rank {
        true => own.min(next.lock().late_after(blocks)),
        false => own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(latency: Duration) -> Standing {
        let mut standing = Standing::new();
        for _ in 0..20 {
            standing.on_asked(false);
            standing.on_done(1, latency, RequestEnd::Answered);
            standing.on_answer(1, latency);
        }
        standing
    }

    fn order_of(standings: &mut [Standing], dice: u32) -> Vec<usize> {
        let now = Instant::now();
        order(standings.iter_mut().map(|standing| standing.rank(1, now)), dice)
    }

    #[test]
    fn the_fastest_is_asked_first_and_now_and_then_another() {
        let ms = Duration::from_millis;
        let mut standings = [standing(ms(3)), standing(ms(1)), standing(ms(2))];
        assert_eq!(order_of(&mut standings, 1), [1, 2, 0]);
        assert_eq!(order_of(&mut standings, 0), [2, 1, 0]);
        assert_eq!(order_of(&mut standings, EXPLORE_ONE_IN), [0, 1, 2]);
    }

    #[test]
    fn reads_that_try_a_slow_segment_do_not_wait_longer_and_longer() {
        let (usual, now) = (Duration::from_millis(3), Instant::now());
        let [slow, fast] = [usual, usual].map(standing).map(Mutex::new);
        for _ in 0..200 {
            let wait = hedge_after(&slow, &fast, 1, now);
            assert_eq!(wait, usual);
            slow.lock().on_asked(false);
            slow.lock().on_done(1, wait + usual, RequestEnd::Dropped);
        }
        assert!(fast.lock().rank(1, now) < slow.lock().rank(1, now));
    }

    #[test]
    fn a_segment_that_has_failed_does_not_shorten_the_wait_for_another() {
        let (ms, now) = (Duration::from_millis, Instant::now());
        let [slow, failed] = [ms(40), ms(3)].map(standing).map(Mutex::new);
        failed.lock().on_failure("no route".into(), now);
        assert_eq!(hedge_after(&slow, &failed, 1, now), ms(40));
    }

    #[test]
    fn one_that_failed_rests_behind_the_slow_ones() {
        let ms = Duration::from_millis;
        let mut standings = [standing(ms(1)), standing(ms(2)), standing(ms(90))];
        standings[0].on_failure("no route".into(), Instant::now());
        assert_eq!(order_of(&mut standings, 1), [1, 2, 0]);
        standings[0].on_answer(1, ms(1));
        assert_eq!(order_of(&mut standings, 1), [0, 1, 2]);
    }

    /// The slow segment was asked as well, a moment before the other one answered. That must not make it look fast.
    #[test]
    fn a_second_request_that_lost_at_once_says_nothing_about_its_segment() {
        let ms = Duration::from_millis;
        let mut standings = [standing(ms(3)), standing(ms(9))];
        for _ in 0..30 {
            standings[1].on_asked(true);
            standings[1].on_done(1, Duration::from_micros(10), RequestEnd::Dropped);
        }
        assert_eq!(order_of(&mut standings, 1), [0, 1]);
        assert_eq!(standings[1].late_after(1), ms(9));
        assert_eq!(standings[1].under_way, 0);
        for _ in 0..30 {
            standings[0].on_asked(false);
            standings[0].on_done(1, ms(40), RequestEnd::Dropped);
        }
        assert_eq!(
            order_of(&mut standings, 1),
            [1, 0],
            "it would have taken even longer"
        );
    }

    #[test]
    fn a_busy_segment_yields_to_one_that_is_a_little_slower() {
        let mut standings = [
            standing(Duration::from_millis(10)),
            standing(Duration::from_millis(12)),
        ];
        standings[0].on_asked(false);
        assert_eq!(order_of(&mut standings, 1), [1, 0]);
    }
}
