//! How a bulk load gives way to the commits of other sessions.
//!
//! A short queue bounds the delay of one commit, but a load that keeps it filled delays every commit. So while commits are late
//! ([`super::lateness`]), the WAL of each loading process has a rate limit. It keeps to that with many short rests. Under a low limit, the
//! piece between two rests is small enough to travel in the batch of a commit. There is no limit if nobody commits, or if commits take
//! about as long as usual.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::lateness::MOST_LATENESS;
use crate::pg::server;
use crate::pg::session::transactions;
use crate::pg::session::wait_event::WaitEvent;
use crate::pg::xlog::wal;
use crate::settings;
use crate::shared::{self, SharedState};

/// A transaction is a bulk load from this many bytes of WAL on.
const BULK_BYTES: u64 = 4 << 20;
/// The limit at [`MOST_LATENESS`], which is the lowest value of `pg_quorum.min_bulk_rate`.
const LOWEST_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
/// Shorter rests are put off until they add up to this.
const SHORTEST_REST: Duration = Duration::from_micros(500);
/// The longest rest, because a cancel waits for its end. Large records can therefore exceed the limit.
const LONGEST_REST: Duration = Duration::from_millis(50);
/// The most WAL that a resting load leaves for the next commit to take along.
const MOST_UNFLUSHED_BYTES: u64 = 24 << 10;
/// How long to keep checking by a timer after a rest. A `DELETE` adds no pages, and in PostgreSQL 17 a `COPY` adds up to 64 at a
/// time (`RelationAddBlocks`, hio.c 17.12), so checks at the growth of relations alone would leave their pieces large.
const TIMED_CHECKS_LAST: Duration = Duration::from_millis(20);
const SHORTEST_CHECK_DELAY: Duration = Duration::from_micros(100);

thread_local! {
    /// Bytes of WAL that this process had written when its last transaction ended.
    static EARLIER_BYTES: Cell<u64> = const { Cell::new(0) };
    /// `None` while this transaction has no limit.
    static PACE: Cell<Option<Pace>> = const { Cell::new(None) };
    /// The end of this transaction's last rest.
    static RESTED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The bytes that a load has written, and the time from which its limit allows them.
#[derive(Clone, Copy, Debug)]
struct Pace {
    bytes: u64,
    due: Instant,
}

impl Pace {
    /// Returns the pace at `bytes` in all. A load that is slower than its limit saves nothing for a later burst.
    fn advanced(self, bytes: u64, bytes_per_second: f64, now: Instant) -> Pace {
        let piece = Duration::from_secs_f64(bytes.saturating_sub(self.bytes) as f64 / bytes_per_second);
        let due = (self.due + piece).clamp(now, now + LONGEST_REST);
        Pace { bytes, due }
    }
}

/// Returns the limit in bytes per second. It falls with the square of the lateness, so that a few late commits hardly slow a load.
fn rate_limit(lateness: Duration, least_bytes_per_second: u64) -> Option<f64> {
    (!lateness.is_zero()).then(|| {
        let limit = LOWEST_BYTES_PER_SECOND * MOST_LATENESS.div_duration_f64(lateness).powi(2);
        limit.max(least_bytes_per_second as f64)
    })
}

/// Returns how much WAL the current transaction has written.
pub fn transaction_bytes() -> u64 {
    wal::bytes_of_this_process().saturating_sub(EARLIER_BYTES.get())
}

/// Autovacuum has a pace of its own, and must keep up with the commits.
pub fn is_bulk_load() -> bool {
    transaction_bytes() >= BULK_BYTES && transactions::is_in_progress() && !server::is_autovacuum_worker()
}

pub fn end_transaction() {
    EARLIER_BYTES.set(wal::bytes_of_this_process());
    PACE.set(None);
    RESTED_AT.set(None);
}

/// Counts this transaction's new WAL against its limit. Returns the end of the rest that is due, if there is one.
pub fn advance(shared: &SharedState) -> Option<Instant> {
    if !is_bulk_load() {
        return None;
    }
    let earlier = PACE.take();
    let lateness = Duration::from_micros(shared.counters.commit_lateness_us.load(Ordering::Relaxed));
    let limit = rate_limit(lateness, settings::min_bulk_rate())?;
    let (bytes, now) = (transaction_bytes(), Instant::now());
    let pace = earlier.map_or(Pace { bytes, due: now }, |pace| pace.advanced(bytes, limit, now));
    PACE.set(Some(pace));
    (pace.due >= now + SHORTEST_REST).then_some(pace.due)
}

/// Called where no lightweight lock is held.
pub fn rest_until(shared: &SharedState, end: Instant) {
    shared::add(&shared.counters.bulk_rests, 1);
    if wal::inserted_end().bytes_since(server::written_lsn()) > MOST_UNFLUSHED_BYTES {
        wal::flush_inserted();
    }
    let _waiting = WaitEvent::SyncRep.begin();
    std::thread::sleep(end.saturating_duration_since(Instant::now()));
    RESTED_AT.set(Some(Instant::now()));
}

/// Returns how soon to check this transaction again, if it is likely to need another rest.
pub fn next_check() -> Option<Duration> {
    check_delay(RESTED_AT.get()?.elapsed())
}

/// The delay grows, because an insert into an SP-GiST index begins again after each interrupt (`spgdoinsert`, spgdoinsert.c 15.18).
fn check_delay(since_rest: Duration) -> Option<Duration> {
    (since_rest < TIMED_CHECKS_LAST).then(|| SHORTEST_CHECK_DELAY.max(since_rest / 4))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_load_is_limited_only_by_late_commits_and_never_starves() {
        let limit_mb = |lateness| rate_limit(lateness, 2 << 20).map(|limit| limit as u64 >> 20);
        assert_eq!(limit_mb(Duration::ZERO), None);
        assert_eq!(limit_mb(MOST_LATENESS / 16), Some(256));
        assert_eq!(limit_mb(MOST_LATENESS / 2), Some(4));
        assert_eq!(limit_mb(MOST_LATENESS), Some(2));
    }

    /// Returns the rest after a load has reached each of these bytes at its time, with a limit of one byte in a millisecond.
    fn rest_after(steps: &[(u64, Duration)]) -> Duration {
        let start = Instant::now();
        let mut pace = Pace { bytes: 0, due: start };
        for (bytes, at) in steps {
            pace = pace.advanced(*bytes, 1000.0, start + *at);
        }
        pace.due - start - steps[steps.len() - 1].1
    }

    #[test]
    fn a_load_rests_for_the_time_that_it_is_ahead_of_its_limit() {
        assert_eq!(rest_after(&[(8, 3 * MS)]), 5 * MS);
        assert_eq!(rest_after(&[(2, MS), (4, 2 * MS)]), 2 * MS);
        assert_eq!(rest_after(&[(9000, MS)]), LONGEST_REST);
    }

    #[test]
    fn timed_checks_become_rarer_and_end() {
        let checks = std::iter::successors(Some(Duration::ZERO), |at| Some(*at + check_delay(*at)?));
        assert!((10..30).contains(&checks.take(1000).count()));
    }

    #[test]
    fn a_slow_load_neither_rests_nor_saves_for_a_burst() {
        assert_eq!(rest_after(&[(8, 900 * MS)]), Duration::ZERO);
        assert_eq!(rest_after(&[(8, 900 * MS), (16, 900 * MS)]), 8 * MS);
    }
}
