//! Counts the sessions that begin to wait, so that the link worker can wait for some of them before it ships a batch.
//!
//! A session arrives when its commit waits for the quorum. It also arrives when it waits for a lock, because that may be the lock of
//! a commit in the batch.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use types::Lsn;

use crate::os::futex;

/// The sessions count as prompt after this many commits in a row from prompt ones.
const PROMPT_IN_A_ROW: u32 = 16;

#[derive(Debug, Default)]
pub struct CommitArrivals {
    count: AtomicU32,
    commits: AtomicU32,
    /// The count at which to wake the worker.
    wanted: AtomicU32,
    /// The end of the last commit that must not wait for others.
    urgent: AtomicU64,
    /// The value of `commits` when a session that is not prompt last committed.
    not_prompt_at: AtomicU32,
}

impl CommitArrivals {
    /// Returns the number of arrivals so far. It wraps around.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::SeqCst)
    }

    /// Returns how many of them were commits. It wraps around.
    pub fn commits(&self) -> u32 {
        self.commits.load(Ordering::Relaxed)
    }

    /// Counts a commit. If it must not wait for others, `urgent` is the end of its record.
    pub(super) fn add_commit(&self, urgent: Option<Lsn>) {
        self.commits.fetch_add(1, Ordering::Relaxed);
        if let Some(end) = urgent {
            self.urgent.fetch_max(end.0, Ordering::SeqCst);
        }
        self.add(urgent.is_some());
    }

    pub fn add_lock_wait(&self) {
        self.add(false);
    }

    fn add(&self, is_urgent: bool) {
        let count = self.count.fetch_add(1, Ordering::SeqCst).wrapping_add(1);
        if is_urgent || count == self.wanted.load(Ordering::SeqCst) {
            futex::wake_all(&self.count);
        }
    }

    /// Notes that a session that is not prompt (`link::pacing::promptness`) is about to commit.
    pub fn note_not_prompt(&self) {
        self.not_prompt_at.store(self.commits(), Ordering::Relaxed);
    }

    /// Whether all recent commits came from prompt sessions.
    pub fn are_prompt(&self) -> bool {
        let not_prompt_at = self.not_prompt_at.load(Ordering::Relaxed);
        self.commits().wrapping_sub(not_prompt_at) > PROMPT_IN_A_ROW
    }

    /// Whether an urgent commit ends after `shipped`.
    pub fn has_urgent(&self, shipped: Lsn) -> bool {
        self.urgent.load(Ordering::SeqCst) > shipped.0
    }

    /// Sleeps until the count has reached `wanted`, or an urgent commit ends after `urgent_after`, if that is given. Returns false if
    /// `until` comes first.
    pub fn wait_for(&self, wanted: u32, urgent_after: Option<Lsn>, until: Instant) -> bool {
        self.wanted.store(wanted, Ordering::SeqCst);
        loop {
            let count = self.count();
            if count.wrapping_sub(wanted).cast_signed() >= 0
                || urgent_after.is_some_and(|lsn| self.has_urgent(lsn))
            {
                return true;
            }
            let Some(left) = until.checked_duration_since(Instant::now()) else {
                return false;
            };
            futex::wait(&self.count, count, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SHIPPED: Lsn = Lsn(100);

    /// Whether `arrive` ends a wait for two arrivals within `patience`.
    fn ends_the_wait(patience: Duration, arrive: fn(&CommitArrivals)) -> bool {
        let (arrivals, until) = (CommitArrivals::default(), Instant::now() + patience);
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| arrivals.wait_for(2, Some(SHIPPED), until));
            // The result does not depend on this, but a missing wake-up shows only if the worker sleeps.
            std::thread::sleep(Duration::from_millis(20));
            arrive(&arrivals);
            worker.join().unwrap() && Instant::now() < until
        })
    }

    #[test]
    fn a_batch_does_not_wait_for_a_session_that_waits_for_a_lock() {
        assert!(ends_the_wait(Duration::from_secs(60), |arrivals| {
            arrivals.add_commit(None);
            arrivals.add_lock_wait();
            assert_eq!(arrivals.commits(), 1);
        }));
    }

    #[test]
    fn an_urgent_commit_ends_the_wait_unless_it_has_been_shipped() {
        let (long, short) = (Duration::from_secs(60), Duration::from_millis(100));
        assert!(ends_the_wait(long, |it| it.add_commit(Some(Lsn(101)))));
        assert!(!ends_the_wait(short, |it| it.add_commit(Some(SHIPPED))));
        assert!(!ends_the_wait(short, |it| it.add_commit(None)));
    }

    #[test]
    fn a_wait_for_all_sessions_ignores_urgent_commits() {
        let arrivals = CommitArrivals::default();
        arrivals.add_commit(Some(Lsn(101)));
        assert!(!arrivals.wait_for(2, None, Instant::now()));
    }

    #[test]
    fn one_session_that_is_not_prompt_counts_for_several_commits() {
        let arrivals = CommitArrivals::default();
        for _ in 0..2 {
            arrivals.note_not_prompt();
            for _ in 0..=PROMPT_IN_A_ROW {
                assert!(!arrivals.are_prompt());
                arrivals.add_commit(None);
            }
            assert!(arrivals.are_prompt());
        }
    }
}
