//! Tells whether another owner is alive. Only the renewal of its lease shows that.

use std::time::{Duration, Instant};

use types::{ComputeId, Owner};

/// How much later than expected a lease must end to count as renewed. A late answer accounts for less than this.
const SLACK: Duration = Duration::from_millis(300);
/// How many renewals to wait for before the owner counts as alive. A single one may be a last message that was still in
/// flight when its sender died.
const RENEWALS: u32 = 2;

/// Watches another owner's lease over several observations.
#[derive(Default, Debug)]
pub(super) struct LeaseWatch {
    seen: Option<ObservedLease>,
}

#[derive(Debug)]
struct ObservedLease {
    compute: ComputeId,
    ends_at: Instant,
    renewals: u32,
}

impl LeaseWatch {
    /// Whether the owner has shown that it is alive since it was first observed.
    pub fn is_renewed(&mut self, owner: &Owner, remaining: Duration, now: Instant) -> bool {
        let ends_at = now + remaining;
        match &mut self.seen {
            Some(seen) if seen.compute == owner.compute => {
                if ends_at > seen.ends_at + SLACK {
                    seen.renewals += 1;
                    seen.ends_at = ends_at;
                }
                // A server shortens its lease when it has started.
                seen.ends_at = seen.ends_at.min(ends_at);
                seen.renewals >= RENEWALS
            }
            _ => {
                self.seen = Some(ObservedLease {
                    compute: owner.compute,
                    ends_at,
                    renewals: 0,
                });
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner() -> Owner {
        Owner {
            compute: ComputeId(uuid::Uuid::from_u128(1)),
            description: "db1".into(),
        }
    }

    #[test]
    fn a_dead_owners_lease_runs_down() {
        let start = Instant::now();
        let mut watch = LeaseWatch::default();
        for step in 0..10u32 {
            let passed = Duration::from_millis(500) * step;
            let remaining = Duration::from_secs(5).saturating_sub(passed);
            assert!(!watch.is_renewed(&owner(), remaining, start + passed));
        }
    }

    #[test]
    fn an_owner_that_renews_its_lease_twice_is_alive() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let full = Duration::from_secs(5);
        let mut watch = LeaseWatch::default();
        assert!(!watch.is_renewed(&owner(), full, at(0)));
        assert!(!watch.is_renewed(&owner(), full, at(1000)));
        assert!(watch.is_renewed(&owner(), full, at(2000)));
    }
}
