//! How a bulk load gives way to the commits of other sessions.
//!
//! A short queue bounds the delay of one commit, but a load that keeps it filled delays every commit. So a load rests after each
//! piece of WAL, in proportion to how late commits have been meanwhile ([`super::lateness`]). It does not rest if nobody
//! commits, or if commits take about as long as without it.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::pg::wait_event::WaitEvent;
use crate::pg::{interrupts, server, wal};
use crate::settings;
use crate::shared::{self, SharedState};

/// A transaction is a bulk load from this many bytes of WAL on.
const BULK_BYTES: u64 = 4 << 20;
/// How many times as long a load rests as commits were late.
const REST_FACTOR: u32 = 16;
/// The most lateness that is left for later pieces when a rest is cut short.
const MOST_ARREARS: Duration = Duration::from_millis(20);
/// The longest rest, and so the longest that a cancel has to wait.
const LONGEST_REST: Duration = Duration::from_millis(50);

thread_local! {
    /// Bytes of WAL that this process had written when its last transaction ended.
    static EARLIER_BYTES: Cell<u64> = const { Cell::new(0) };
    /// The value of [`lateness`] up to which this load has rested.
    static EARLIER_LATENESS: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Returns how much WAL the current transaction has written.
pub fn transaction_bytes() -> u64 {
    wal::bytes_of_this_process().saturating_sub(EARLIER_BYTES.get())
}

/// Autovacuum has a pace of its own, and must keep up with the commits.
fn is_bulk_load() -> bool {
    transaction_bytes() >= BULK_BYTES && !server::is_autovacuum_worker()
}

fn lateness(shared: &SharedState) -> Duration {
    Duration::from_micros(shared.counters.commit_lateness_us.load(Ordering::Relaxed))
}

pub fn end_transaction() {
    EARLIER_BYTES.set(wal::bytes_of_this_process());
    EARLIER_LATENESS.set(None);
}

/// Whether this is a bulk load, and commits may have been late for longer than it has rested for.
pub fn is_rest_due(shared: &SharedState) -> bool {
    is_bulk_load() && EARLIER_LATENESS.get() != Some(lateness(shared))
}

/// Ends a piece of `bytes`. Called where no lightweight lock is held.
pub fn rest(shared: &SharedState, bytes: u64) {
    let now = lateness(shared);
    if is_bulk_load()
        && !interrupts::is_pending()
        && let Some(earlier) = EARLIER_LATENESS.replace(Some(now))
    {
        shared::add(&shared.counters.bulk_pieces, 1);
        let (rest, arrears) = rest_and_arrears(now.saturating_sub(earlier), bytes, settings::min_bulk_rate());
        EARLIER_LATENESS.set(Some(now - arrears));
        if !rest.is_zero() {
            wal::flush_inserted(); // or the next commit would have to take the piece along
            let _waiting = WaitEvent::SyncRep.begin();
            std::thread::sleep(rest);
        }
    }
}

/// Returns how long to rest after a piece, and the part of `lateness` that is left for later ones.
fn rest_and_arrears(lateness: Duration, bytes: u64, least_bytes_per_second: u64) -> (Duration, Duration) {
    let at_least_rate = Duration::from_secs_f64(bytes as f64 / least_bytes_per_second as f64);
    let rest = (lateness * REST_FACTOR).min(at_least_rate).min(LONGEST_REST);
    (rest, (lateness - rest / REST_FACTOR).min(MOST_ARREARS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_load_rests_only_for_late_commits_and_never_starves() {
        let rest_time = |lateness, bytes| rest_and_arrears(lateness, bytes, 1000).0;
        assert_eq!(rest_time(Duration::ZERO, 20), Duration::ZERO);
        assert_eq!(rest_time(MS, 20), REST_FACTOR * MS);
        assert_eq!(rest_time(900 * MS, 20), 20 * MS);
        assert_eq!(rest_time(900 * MS, 9000), LONGEST_REST);
    }

    #[test]
    fn later_pieces_rest_for_what_one_rest_leaves() {
        let arrears = |lateness| rest_and_arrears(lateness, REST_FACTOR.into(), 1000).1;
        assert_eq!(arrears(MS), Duration::ZERO);
        assert_eq!(arrears(5 * MS), 4 * MS);
        assert_eq!(arrears(900 * MS), MOST_ARREARS);
    }
}
