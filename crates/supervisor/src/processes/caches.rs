//! Decides which homes are kept for the next wake: one for each volume, within a budget. No I/O.

use std::collections::BTreeMap;
use std::time::SystemTime;

use agent::cache::Cache;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::files::Home;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Kept {
    pub cache: Cache,
    pub since: SystemTime,
}

pub struct Caches {
    budget_bytes: u64,
    kept: BTreeMap<VolumeId, (Home, Kept)>,
}

impl Caches {
    pub fn new(budget_bytes: u64) -> Caches {
        Caches {
            budget_bytes,
            kept: BTreeMap::new(),
        }
    }

    pub fn take(&mut self, volume: VolumeId) -> Option<(Home, Kept)> {
        self.kept.remove(&volume)
    }

    /// Returns the homes to delete, which may include this one. The only copy of something stays, even beyond the budget.
    #[must_use]
    pub fn add(&mut self, home: Home, kept: Kept) -> Vec<Home> {
        if self
            .kept
            .get(&home.volume)
            .is_some_and(|(_, other)| other.cache.epoch > kept.cache.epoch)
        {
            return vec![home];
        }
        let mut evicted = Vec::from_iter(self.kept.insert(home.volume, (home, kept)));
        while self.bytes() > self.budget_bytes
            && let Some(victim) = self.victim()
        {
            evicted.extend(self.take(victim));
        }
        evicted.into_iter().map(|(home, _)| home).collect()
    }

    /// Returns a home to delete, although the budget has room for it.
    pub fn evict(&mut self) -> Option<Home> {
        Some(self.take(self.victim()?)?.0)
    }

    fn bytes(&self) -> u64 {
        self.kept
            .values()
            .map(|(_, kept)| kept.cache.bytes)
            .fold(0, u64::saturating_add)
    }

    /// Returns one that exceeds the budget by itself, or else the oldest.
    fn victim(&self) -> Option<VolumeId> {
        let candidates = self.kept.values().filter(|(_, kept)| !kept.cache.is_only_copy);
        let (home, _) =
            candidates.min_by_key(|(_, kept)| (kept.cache.bytes <= self.budget_bytes, kept.since))?;
        Some(home.volume)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use uuid::Uuid;

    use super::*;

    /// The epoch also serves as the home's ID and as the time. Returns the IDs of the evicted homes.
    fn add(caches: &mut Caches, volume: u128, epoch: u64, bytes: u64, is_only_copy: bool) -> Vec<u128> {
        let home = Home {
            volume: VolumeId(Uuid::from_u128(volume)),
            id: Uuid::from_u128(epoch.into()),
            path: "home".into(),
        };
        let kept = Kept {
            cache: Cache {
                epoch,
                bytes,
                is_only_copy,
            },
            since: SystemTime::UNIX_EPOCH + Duration::from_secs(epoch),
        };
        caches
            .add(home, kept)
            .iter()
            .map(|home| home.id.as_u128())
            .collect()
    }

    #[test]
    fn only_the_last_owner_of_a_volume_is_kept() {
        let mut caches = Caches::new(100);
        assert!(add(&mut caches, 1, 5, 1, true).is_empty());
        assert_eq!(add(&mut caches, 1, 4, 1, true), [4]);
        assert_eq!(add(&mut caches, 1, 6, 1, false), [5]);
    }

    #[test]
    fn two_hundred_sleepers_stay_within_the_budget_and_unlogged_rows_survive() {
        let mut caches = Caches::new(100);
        let evicted = (0..200_u64).flat_map(|index| add(&mut caches, index.into(), index, 10, index == 0));
        assert_eq!(Vec::from_iter(evicted), Vec::from_iter(1..191));
        assert_eq!(add(&mut caches, 200, 200, 101, false), [200]);
        assert_eq!(caches.bytes(), 100);
    }
}
