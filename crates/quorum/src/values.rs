//! Small values that each segment keeps beside its log: the volume's configuration, its statistics, its working set, its database record,
//! its quota, its bound on loss and its followers.
//!
//! Only the writer saves a value, as a whole, on a write quorum. Anybody who may read the volume loads the newest one of a read
//! quorum. A save that has failed may still take effect, because members copy newer versions from each other.
//!
//! The last four are exceptions: tools save them without an epoch, and segments report them with their status.
//!
//! This module does not know the content of the values.

use serde::{Deserialize, Serialize};

use crate::follow::SavedBound;
use crate::quota::Quota;

/// The largest content of a value.
pub const MAX_VALUE_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueName {
    /// Parameters and access rules.
    Configuration,
    /// PostgreSQL's cumulative statistics, as of the last clean stop.
    Statistics,
    /// See [`DatabaseRecord`].
    Database,
    /// The pages that the writer uses, with which other servers warm their caches.
    WorkingSet,
    /// See [`Quota`].
    Quota,
    /// See [`SavedBound`].
    LossBound,
}

impl ValueName {
    pub const ALL: [ValueName; 6] = [
        ValueName::Configuration,
        ValueName::Statistics,
        ValueName::Database,
        ValueName::WorkingSet,
        ValueName::Quota,
        ValueName::LossBound,
    ];

    /// Returns the name in requests, and in the names of files.
    pub fn as_str(self) -> &'static str {
        match self {
            ValueName::Configuration => "configuration",
            ValueName::Statistics => "statistics",
            ValueName::Database => "database",
            ValueName::WorkingSet => "working-set",
            ValueName::Quota => "quota",
            ValueName::LossBound => "loss-bound",
        }
    }

    /// Whether only the holder of the current epoch may save this value.
    pub fn needs_epoch(self) -> bool {
        !matches!(
            self,
            ValueName::Database | ValueName::Quota | ValueName::LossBound
        )
    }

    /// Whether a segment may take this value from a request of the epoch with this number.
    pub fn permits(self, saved: &SavedValue, epoch: u64) -> bool {
        let (max_epoch, max_bytes) = match self {
            ValueName::Configuration | ValueName::Statistics | ValueName::WorkingSet => {
                (epoch, MAX_VALUE_BYTES)
            }
            ValueName::Database => (ValueVersion::TOOL_EPOCH, DatabaseRecord::MAX_BYTES),
            ValueName::Quota => (ValueVersion::TOOL_EPOCH, Quota::MAX_BYTES),
            ValueName::LossBound => (ValueVersion::TOOL_EPOCH, SavedBound::MAX_BYTES),
        };
        saved.version.epoch <= max_epoch && saved.content.len() <= max_bytes
    }

    pub fn parse(name: &str) -> Option<ValueName> {
        ValueName::ALL.into_iter().find(|known| known.as_str() == name)
    }
}

/// The name of any value. [`ValueName`] has those that a clone or a restored volume inherits.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueKey {
    Named(ValueName),
    /// See [`crate::follow::KnownFollower`].
    Followers,
}

impl From<ValueName> for ValueKey {
    fn from(name: ValueName) -> ValueKey {
        ValueKey::Named(name)
    }
}

impl ValueKey {
    pub const COUNT: usize = ValueName::ALL.len() + 1;
    const MAX_FOLLOWERS_BYTES: usize = 64 << 10;

    /// Returns all keys, in the order of [`ValueKey::index`].
    pub fn all() -> [ValueKey; ValueKey::COUNT] {
        std::array::from_fn(|index| {
            ValueName::ALL
                .get(index)
                .map_or(ValueKey::Followers, |name| (*name).into())
        })
    }

    pub fn index(self) -> usize {
        match self {
            ValueKey::Named(name) => name as usize,
            ValueKey::Followers => ValueName::ALL.len(),
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            ValueKey::Named(name) => name.as_str(),
            ValueKey::Followers => "followers",
        }
    }

    pub fn needs_epoch(self) -> bool {
        matches!(self, ValueKey::Named(name) if name.needs_epoch())
    }

    pub fn permits(self, saved: &SavedValue, epoch: u64) -> bool {
        match self {
            ValueKey::Named(name) => name.permits(saved, epoch),
            ValueKey::Followers => {
                saved.version.epoch <= ValueVersion::TOOL_EPOCH
                    && saved.content.len() <= ValueKey::MAX_FOLLOWERS_BYTES
            }
        }
    }

    pub fn parse(name: &str) -> Option<ValueKey> {
        ValueKey::all().into_iter().find(|known| known.as_str() == name)
    }
}

/// The order of saves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct ValueVersion {
    /// The number of the writer's epoch, or 0 for a value that a clone or a restored volume has from its original.
    pub epoch: u64,
    /// Increases with each attempt to save.
    pub number: u64,
}

impl ValueVersion {
    /// The version of a value that was never saved.
    pub const NONE: ValueVersion = ValueVersion { epoch: 0, number: 0 };
    /// The epoch in the versions of all saves that need none. It only ranks them above an inherited value.
    pub const TOOL_EPOCH: u64 = 1;

    /// Returns the version in a new volume, whose epochs may be lower than its original's. The new members may have inherited
    /// different versions, so their order is kept.
    #[must_use]
    pub fn inherited(self) -> ValueVersion {
        const NUMBERS_PER_EPOCH: u64 = 1 << 36;
        let number = match self.epoch {
            0 => self.number.min(1),
            epoch => epoch
                .saturating_mul(NUMBERS_PER_EPOCH)
                .saturating_add(self.number),
        };
        ValueVersion { epoch: 0, number }
    }
}

/// A value, as of one save.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedValue {
    pub version: ValueVersion,
    pub content: Vec<u8>,
}

/// The value that makes a volume a supervisor's database. The greatest one counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DatabaseRecord {
    /// Increases with each attempt to save.
    pub number: u64,
    pub content: Vec<u8>,
}

impl DatabaseRecord {
    pub const MAX_BYTES: usize = 64 << 10;

    /// Returns `None` unless the value was saved in this volume itself.
    pub fn of(saved: &SavedValue) -> Option<DatabaseRecord> {
        (saved.version.epoch == ValueVersion::TOOL_EPOCH).then(|| DatabaseRecord {
            number: saved.version.number,
            content: saved.content.clone(),
        })
    }
}

impl From<DatabaseRecord> for SavedValue {
    fn from(DatabaseRecord { number, content }: DatabaseRecord) -> SavedValue {
        SavedValue {
            version: ValueVersion {
                epoch: ValueVersion::TOOL_EPOCH,
                number,
            },
            content,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_versions_keep_their_order_below_all_new_ones() {
        let version = |epoch, number| ValueVersion { epoch, number };
        let order = [
            ValueVersion::NONE,
            version(500, 3).inherited().inherited(),
            version(7, 900).inherited(),
            version(8, 3).inherited(),
            version(100_000, 4).inherited(),
            version(1, 1),
        ];
        assert!(order.is_sorted_by(|one, next| one < next));
    }
}
