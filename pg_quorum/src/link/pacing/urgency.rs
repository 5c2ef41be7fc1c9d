//! Which commits do not wait for others to join their batch, unless it waits for all sessions. No I/O, no clock.
//!
//! A transaction that has taken much longer than its session's usual ones has often waited for a row lock, and others may wait for it
//! in turn. Every delay of its batch would then add to the slowest transactions. Such commits are rare, so batches stay large.

use std::time::Duration;

/// The usual age is a moving average over about this many transactions.
const SAMPLES: u32 = 32;
/// Very short transactions double their age whenever the session is preempted.
const LEAST_EXCESS: Duration = Duration::from_millis(1);

/// What one session knows about the time from the start of its transactions to their commit records.
#[derive(Debug)]
pub struct Urgency {
    usual_age: Option<Duration>,
}

impl Urgency {
    pub const NEW: Urgency = Urgency { usual_age: None };

    /// Notes the `age` of a transaction that commits, and returns whether its commit is urgent.
    pub fn on_commit(&mut self, age: Duration) -> bool {
        let usual = self.usual_age.unwrap_or(age);
        self.usual_age = Some(usual - usual / SAMPLES + age / SAMPLES);
        age > usual + usual.max(LEAST_EXCESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn is_urgent(usual: Duration, age: Duration) -> bool {
        let mut urgency = Urgency::NEW;
        assert!(!urgency.on_commit(usual));
        urgency.on_commit(age)
    }

    #[test]
    fn a_commit_is_urgent_beyond_twice_the_usual_age_and_a_millisecond_more() {
        assert!(is_urgent(10 * MS, 21 * MS));
        assert!(!is_urgent(10 * MS, 19 * MS));
        assert!(is_urgent(MS / 20, 2 * MS));
        assert!(!is_urgent(MS / 20, MS));
    }

    #[test]
    fn transactions_that_have_become_slow_for_good_are_soon_usual() {
        let mut urgency = Urgency::NEW;
        urgency.on_commit(MS);
        let urgent = (0..1000).filter(|_| urgency.on_commit(100 * MS)).count();
        assert!((1..SAMPLES as usize).contains(&urgent), "{urgent}");
    }
}
