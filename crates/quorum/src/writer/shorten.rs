//! Drops the oldest entries of a history, so that the cost of a start does not grow with the number of earlier ones.
//!
//! A writer does this for its Start, and only if every member has reported what it needs. A member that is away may have a tail that
//! only an old entry cuts. A node of 0.1.0 reports nothing, and can compare only histories that begin with the same entry.

use types::{Epoch, History, HistoryEntry, Lsn, VolumeId};

use crate::fork::is_clone;

/// How many epochs to keep in any case. A server recognizes by them that nobody has written since its own epoch.
pub const RECENT_EPOCHS: usize = 32;

/// One member's need for old entries.
#[derive(Clone, Copy, Debug)]
pub struct HistoryNeed<'a> {
    pub history: &'a History,
    /// No frame below this counts in its files.
    pub from: Lsn,
    pub vdl: Lsn,
}

/// Returns `history` without the entries that no member needs, and with at least `recent` ones. `needs` has an item for each
/// member, which is `None` if it has not reported. Returns `None` unless more than `recent` entries can be dropped.
pub fn shorten_history<'a>(
    volume: VolumeId,
    history: &History,
    needs: impl Iterator<Item = Option<HistoryNeed<'a>>>,
    recent: usize,
) -> Option<History> {
    let entries = history.entries();
    let mut first = entries.len().checked_sub(recent)?;
    for need in needs {
        let need = need?;
        // The member must have the first entry, and never lose it to a cut, even if it misses this Start.
        let shared = history.index_of(history.last_common(need.history)?.epoch)?;
        let old = entries.partition_point(|entry| entry.start_lsn <= need.from && entry.start_lsn < need.vdl);
        first = first.min(shared).min(old.checked_sub(1)?);
    }
    if first <= recent {
        return None;
    }
    let kept = History::new(entries[first..].to_vec()).ok()?;
    if is_clone(volume, &kept) || !is_clone(volume, history) {
        return Some(kept);
    }
    // An empty epoch stands for the fork. With the real entry, the log of the dropped epochs would pass for the fork's.
    let HistoryEntry { epoch, start_lsn } = *entries.get(first)?;
    let epoch = Epoch {
        number: epoch.number - 1,
        writer: volume.0,
    };
    History::new([&[HistoryEntry { epoch, start_lsn }], kept.entries()].concat()).ok()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Epoch n starts at 10 n, and its writer is n.
    fn long() -> History {
        let entry = |number: u64| HistoryEntry {
            epoch: Epoch {
                number,
                writer: Uuid::from_u128(number.into()),
            },
            start_lsn: Lsn(10 * number),
        };
        History::new((1..=100).map(entry).collect()).unwrap()
    }

    fn shortened(volume: u128, has_entries: usize, from: u64, vdl: u64) -> Option<History> {
        let need = HistoryNeed {
            history: &long().prefix(has_entries),
            from: Lsn(from),
            vdl: Lsn(vdl),
        };
        shorten_history(
            VolumeId(Uuid::from_u128(volume)),
            &long(),
            [Some(need)].into_iter(),
            4,
        )
    }

    #[test]
    fn the_first_entry_is_durable_shared_and_covers_each_log() {
        let first = |has, from, vdl| Some(shortened(0, has, from, vdl)?.entries()[0].epoch.number);
        assert_eq!(first(100, 2000, 2000), Some(97));
        assert_eq!(first(100, 505, 2000), Some(50));
        assert_eq!(first(100, 500, 500), Some(49));
        assert_eq!(first(20, 505, 2000), Some(20));
        assert_eq!(first(100, 10, 2000), None);
        assert_eq!(first(0, 505, 2000), None);
    }

    #[test]
    fn a_clone_stays_one_and_shares_no_log_with_a_member_from_its_beginning() {
        let short = shortened(3, 100, 505, 2000).unwrap();
        assert!(is_clone(VolumeId(Uuid::from_u128(3)), &short));
        assert_eq!(short.common_end(&long()), Lsn::MAX);
        assert_eq!(short.common_end(&long().prefix(3)), Lsn::INVALID);
    }
}
