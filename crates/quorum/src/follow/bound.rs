//! The bound on loss: a [value](crate::values) of a source that makes its commits wait for one follower.

use std::time::Duration;

use types::{Lsn, VolumeId};
use uuid::Uuid;

use crate::values::{SavedValue, ValueVersion};

/// A limit for the commits that the promotion of one follower can lose.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LossBound {
    pub follower: VolumeId,
    /// All acknowledged commits that the follower lacks have become durable within this time. With zero, there are none.
    pub max_loss: Duration,
}

/// The bound as of one save. The greatest one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct SavedBound {
    /// Increases with each attempt to save. 0 if there was none.
    pub number: u64,
    /// `None` if the save has lifted the bound.
    pub bound: Option<LossBound>,
}

impl SavedBound {
    /// The value's content is the follower's UUID and the time in microseconds, in little-endian order. It is empty without a bound.
    pub const MAX_BYTES: usize = size_of::<Uuid>() + size_of::<u64>();

    /// Returns the default unless the value was saved in this volume itself: a clone or a restored volume has no followers.
    pub fn of(saved: &SavedValue) -> SavedBound {
        if saved.version.epoch != ValueVersion::TOOL_EPOCH {
            return SavedBound::default();
        }
        let bound = saved.content.split_first_chunk().and_then(|(follower, rest)| {
            Some(LossBound {
                follower: VolumeId(Uuid::from_bytes(*follower)),
                max_loss: Duration::from_micros(u64::from_le_bytes(*rest.first_chunk()?)),
            })
        });
        SavedBound {
            number: saved.version.number,
            bound,
        }
    }
}

impl From<SavedBound> for SavedValue {
    fn from(SavedBound { number, bound }: SavedBound) -> SavedValue {
        let content = bound.map(|bound| {
            let microseconds = u64::try_from(bound.max_loss.as_micros()).unwrap_or(u64::MAX);
            [&bound.follower.0.as_bytes()[..], &microseconds.to_le_bytes()].concat()
        });
        SavedValue {
            version: ValueVersion {
                epoch: ValueVersion::TOOL_EPOCH,
                number,
            },
            content: content.unwrap_or_default(),
        }
    }
}

/// The part of a segment's acknowledgement that concerns the bound.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BoundReport {
    pub saved: SavedBound,
    /// The VDL of the follower that `saved` names, or [`Lsn::INVALID`] if the segment does not know it.
    pub confirmed: Lsn,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_read_back_but_not_inherited() {
        let bound = LossBound {
            follower: VolumeId::random(),
            max_loss: Duration::ZERO,
        };
        for bound in [Some(bound), None] {
            let saved = SavedBound { number: 7, bound };
            let mut value = SavedValue::from(saved);
            assert!(value.content.len() <= SavedBound::MAX_BYTES);
            assert_eq!(SavedBound::of(&value), saved);
            value.version = value.version.inherited();
            assert_eq!(SavedBound::of(&value), SavedBound::default());
        }
    }
}
