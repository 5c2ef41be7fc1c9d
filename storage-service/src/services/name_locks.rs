//! The locks with which clients keep each other from taking one volume name.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use types::VolumeName;
use uuid::Uuid;

/// How long to keep a lock that is not extended.
const LIFETIME: Duration = Duration::from_secs(10);
/// The most locks to keep. Further names are granted without one.
const MAX_LOCKS: usize = 4096;

/// Each lock's holder, and when it ends.
#[derive(Default)]
pub(super) struct NameLocks(BTreeMap<VolumeName, (Uuid, Instant)>);

impl NameLocks {
    /// Takes, extends or releases a lock. Returns false if another client has it.
    pub fn update(&mut self, name: VolumeName, holder: Uuid, is_release: bool, now: Instant) -> bool {
        self.0.retain(|_, (_, end)| now < *end);
        if self.0.get(&name).is_some_and(|(other, _)| *other != holder) {
            return false;
        }
        self.0.remove(&name);
        if !is_release && self.0.len() < MAX_LOCKS {
            self.0.insert(name, (holder, now + LIFETIME));
        }
        true
    }
}
