//! The volume's replication slots: one value with a version, which each segment keeps beside its log.
//!
//! The writer changes the value in two steps. It loads the newest one that a write quorum has, and saves the changed one
//! on a write quorum under a higher version. A value is always saved as a whole, so a dropped slot needs no tombstone.
//!
//! A save that has reached only some segments may be found by a later load, or not. So each attach saves what it has
//! loaded, even if there are no slots. Otherwise a slot could appear after a server has vacuumed without regard to it.
//!
//! This module does not know the content of PostgreSQL's files.

use std::collections::BTreeMap;

use types::Lsn;

/// One replication slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicationSlot {
    /// The start of the oldest record that the slot needs, if it needs any.
    pub restart_lsn: Option<Lsn>,
    /// The slot's file in `pg_replslot`.
    pub state: Vec<u8>,
    /// The files in `pg_logical/snapshots` from which its decoding can start, by their LSNs.
    pub snapshots: BTreeMap<Lsn, Vec<u8>>,
}

/// Replication slots by their names.
pub type Slots = BTreeMap<String, ReplicationSlot>;

/// Returns the lowest `restart_lsn`, or `None` if no slot needs WAL.
pub fn lowest_restart_lsn(slots: &Slots) -> Option<Lsn> {
    slots.values().filter_map(|slot| slot.restart_lsn).min()
}

/// The order of saves. The default is below the version of every save.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct SlotsVersion {
    /// The number of the writer's epoch.
    pub epoch: u64,
    /// Increases with each attempt to save, so that no two values have the same version.
    pub number: u64,
}

/// All slots of a volume, as of one save.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedSlots {
    pub version: SlotsVersion,
    pub slots: Slots,
}

impl SavedSlots {
    /// Returns the value that counts among the answers of segments.
    pub fn newest(answers: impl IntoIterator<Item = SavedSlots>) -> SavedSlots {
        let newest = answers.into_iter().max_by_key(|saved| saved.version);
        newest.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved(epoch: u64, number: u64, restart_lsns: &[Option<Lsn>]) -> SavedSlots {
        let slots = restart_lsns.iter().enumerate().map(|(index, restart_lsn)| {
            let slot = ReplicationSlot {
                restart_lsn: *restart_lsn,
                ..ReplicationSlot::default()
            };
            (format!("s{index}"), slot)
        });
        SavedSlots {
            version: SlotsVersion { epoch, number },
            slots: slots.collect(),
        }
    }

    #[test]
    fn a_segment_that_missed_a_drop_does_not_bring_the_slot_back() {
        let answers = [saved(1, 3, &[None]), saved(1, 4, &[]), SavedSlots::default()];
        assert_eq!(SavedSlots::newest(answers), saved(1, 4, &[]));
    }

    #[test]
    fn the_save_of_an_attach_outranks_an_incomplete_save_of_the_epoch_before() {
        let answers = [saved(2, 1, &[]), saved(1, 900, &[None])];
        assert_eq!(SavedSlots::newest(answers), saved(2, 1, &[]));
    }

    #[test]
    fn the_slot_that_is_furthest_behind_counts() {
        assert_eq!(lowest_restart_lsn(&saved(1, 1, &[None]).slots), None);
        let three = saved(1, 1, &[Some(Lsn(80)), None, Some(Lsn(40))]);
        assert_eq!(lowest_restart_lsn(&three.slots), Some(Lsn(40)));
    }
}
