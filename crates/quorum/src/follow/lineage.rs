//! Which of a source's records continue a follower's log. Both volumes use the same LSNs, so only their lineages tell.

use types::{Lineage, Lsn};

/// What to do with the log that one of the source's segments offers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Continuation {
    /// Append it, if there is any after the follower's end.
    Append,
    /// Settle this lineage first.
    Adopt(Lineage),
    /// The follower has records after this LSN that the source does not have.
    Diverged(Lsn),
}

/// Decides for a follower whose log ends at `end`. The segment has the lineage `source`, and durable log up to `offered`.
///
/// An entry is adopted only when a record after its start is durable. Until then, it may belong to a promotion that never counts.
pub fn continuation(own: &Lineage, end: Lsn, source: &Lineage, offered: Lsn) -> Continuation {
    let common = own.common_end(source);
    // A segment that has missed a promotion also has none of the log after it.
    if offered <= common {
        let has_forked = source
            .history()
            .entries()
            .iter()
            .any(|entry| entry.start_lsn == common && !own.history().entries().contains(entry));
        return match end > common && has_forked {
            true => Continuation::Diverged(common),
            false => Continuation::Append,
        };
    }
    match end <= common {
        true => Continuation::Adopt(source.below(offered)),
        false => Continuation::Diverged(common),
    }
}

#[cfg(test)]
mod tests {
    use types::VolumeId;

    use super::*;

    fn lineages() -> (Lineage, Lineage) {
        let east = Lineage::first(VolumeId::random());
        let west = east.continued_by(VolumeId::random(), Lsn(100));
        (east, west)
    }

    #[test]
    fn an_entry_is_adopted_only_with_a_record_after_its_start() {
        let (east, west) = lineages();
        assert_eq!(
            continuation(&east, Lsn(90), &west, Lsn(100)),
            Continuation::Append
        );
        let unsettled = west.continued_by(VolumeId::random(), Lsn(200));
        let adopted = continuation(&east, Lsn(100), &unsettled, Lsn(200));
        assert_eq!(adopted, Continuation::Adopt(west.clone()));
        assert_eq!(
            continuation(&west, Lsn(100), &unsettled, Lsn(200)),
            Continuation::Append
        );
    }

    #[test]
    fn a_log_beyond_the_fork_has_diverged() {
        let (east, west) = lineages();
        for offered in [100, 104, 500] {
            let verdict = continuation(&east, Lsn(108), &west, Lsn(offered));
            assert_eq!(verdict, Continuation::Diverged(Lsn(100)));
        }
        let old_primary = continuation(&west, Lsn(108), &east, Lsn(104));
        assert_eq!(old_primary, Continuation::Diverged(Lsn(100)));
    }

    #[test]
    fn a_segment_that_has_missed_the_promotion_is_only_behind() {
        let (east, west) = lineages();
        assert_eq!(
            continuation(&west, Lsn(500), &east, Lsn(100)),
            Continuation::Append
        );
    }

    #[test]
    fn an_unrelated_volume_is_never_followed() {
        let ((east, _), (other, _)) = (lineages(), lineages());
        let verdict = continuation(&east, Lsn(8), &other, Lsn(500));
        assert_eq!(verdict, Continuation::Diverged(Lsn::INVALID));
    }
}
