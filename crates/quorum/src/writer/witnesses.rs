//! Conclusions from the statuses of all segments. Each segment is only one witness: an attempt that failed may have
//! reached it, and a single number may be wrong.

use types::{ComputeId, Epoch, SegmentId};

use crate::QuorumSet;
use crate::segment::{Holder, MAX_EPOCH_STEP};

/// Returns the epoch number that the next attempt must exceed: the highest one that a segment reports as promised.
/// Numbers that are further above another segment's than any epoch can be are ignored.
pub fn number_to_pass(promised: impl Iterator<Item = u64> + Clone) -> u64 {
    let lowest = promised.clone().min().unwrap_or_default();
    promised
        .filter(|number| number - lowest <= MAX_EPOCH_STEP)
        .max()
        .unwrap_or_default()
}

/// One segment's testimony about the owner that last started an epoch on it.
#[derive(Clone, Copy, Debug)]
pub enum Testimony<'a> {
    /// The segment does not answer, or its answer does not count.
    Silent,
    /// The segment is silent, and is assumed to have started no other owner's epoch.
    Ignored,
    /// `None` if no compute has started an epoch on it. It may have replaced a witness, so it counts like a silent one.
    Holder(Option<&'a Holder>),
}

/// Whether another owner may have held the volume since `compute` did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Tenure {
    /// A write quorum may have started epochs of other owners, if silent segments are counted.
    Superseded(Holder),
    /// No other owner can have held the volume between the owner's last epoch and this number.
    Unbroken { until: u64 },
}

/// Judges whether `compute`, which last held the volume under the epoch number `last_held`, has lost it.
pub fn tenure<'a>(
    quorum: &QuorumSet,
    compute: ComputeId,
    last_held: u64,
    testimony: impl Fn(SegmentId) -> Testimony<'a>,
) -> Tenure {
    let later = |segment| match testimony(segment) {
        Testimony::Holder(Some(holder))
            if holder.owner.compute != compute && holder.epoch.number > last_held =>
        {
            Some(holder)
        }
        Testimony::Holder(_) | Testimony::Silent | Testimony::Ignored => None,
    };
    let latest = quorum
        .members()
        .into_iter()
        .filter_map(later)
        .max_by_key(|holder| holder.epoch);
    let may_have_started = |segment| {
        later(segment).is_some() || matches!(testimony(segment), Testimony::Silent | Testimony::Holder(None))
    };
    match latest {
        Some(holder) if quorum.is_write_quorum(may_have_started) => Tenure::Superseded(holder.clone()),
        latest => Tenure::Unbroken {
            until: latest
                .map_or(Epoch::NONE, |holder| holder.epoch)
                .number
                .max(last_held),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Owner;
    use uuid::Uuid;

    const ME: ComputeId = ComputeId(Uuid::from_u128(1));

    fn holder(compute: u128, number: u64) -> Holder {
        Holder {
            epoch: Epoch {
                number,
                writer: Uuid::from_u128(number.into()),
            },
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(compute)),
                description: String::new(),
            },
        }
    }

    /// For each segment, `m` means that this compute started the last epoch there, `o` that the other one did, and `.`
    /// that the segment is silent. `n` is a new segment on which neither did.
    fn judge(segments: &str) -> Tenure {
        let (mine, other) = (holder(1, 5), holder(2, 6));
        let quorum = QuorumSet::new((0..6).map(|index| SegmentId(Uuid::from_u128(index))));
        tenure(&quorum, ME, 5, |segment| {
            match segments.as_bytes()[segment.0.as_u128() as usize] {
                b'm' => Testimony::Holder(Some(&mine)),
                b'o' => Testimony::Holder(Some(&other)),
                b'n' => Testimony::Holder(None),
                _ => Testimony::Silent,
            }
        })
    }

    #[test]
    fn a_start_that_no_write_quorum_can_have_had_supersedes_nobody() {
        for unbroken in ["ommmmm", "oommmm", "ooommm", "omm.m.", "oomm.m"] {
            assert_eq!(judge(unbroken), Tenure::Unbroken { until: 6 }, "{unbroken}");
        }
        assert_eq!(judge("mm...."), Tenure::Unbroken { until: 5 });
    }

    #[test]
    fn silent_segments_may_have_started_what_others_have() {
        for superseded in ["oooooo", "oooomm", "omm...", "oom.m.", "ooom.m"] {
            assert_eq!(
                judge(superseded),
                Tenure::Superseded(holder(2, 6)),
                "{superseded}"
            );
        }
    }

    #[test]
    fn a_new_segment_may_have_replaced_a_witness() {
        assert_eq!(judge("ooonnn"), Tenure::Superseded(holder(2, 6)));
        assert_eq!(judge("oonmmm"), Tenure::Unbroken { until: 6 });
        assert_eq!(judge("mmnnnn"), Tenure::Unbroken { until: 5 });
    }

    #[test]
    fn one_impossible_number_is_not_passed() {
        assert_eq!(number_to_pass([7, 7, 8, 7, 7, 9].into_iter()), 9);
        assert_eq!(number_to_pass([7, u64::MAX, 0, 9].into_iter()), 9);
        assert_eq!(number_to_pass([].into_iter()), 0);
    }
}
