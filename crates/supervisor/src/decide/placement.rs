//! In which regions a database's computes start. The writer prefers the first one, and each of the others has a replica to take over.

use agent::messages::Phase;
use api::REGION_SLOTS;

use super::{Situation, Slot};

/// The numbers of the regions in which computes can start, the preferred one first. Without any, computes are not placed.
#[derive(Clone, Debug, Default)]
pub(super) struct Placement(pub Vec<u32>);

impl Placement {
    /// Returns the position of a compute's region. One that is not listed comes last.
    pub fn rank(&self, slot: Slot) -> usize {
        let position = self.0.iter().position(|region| *region == slot / REGION_SLOTS);
        position.unwrap_or(self.0.len())
    }

    /// Returns the regions that need a replica. A writer that is to be replaced needs its successor in the preferred region.
    pub fn replica_regions(&self, situation: &Situation<'_>, writer: Option<Slot>) -> Vec<u32> {
        let writer = writer.filter(|slot| !situation.computes[slot].is_outdated || self.rank(*slot) > 0);
        let others = self
            .0
            .iter()
            .filter(|region| Some(**region) != writer.map(|slot| slot / REGION_SLOTS));
        others.copied().collect()
    }

    /// Returns the slot for a writer. After each failure, the next region is tried.
    pub fn writer_slot(&self, situation: &Situation<'_>, failures: u32) -> Slot {
        situation.free_slot(in_turn(&self.0, failures))
    }

    /// Returns the slot for a replica, in the region with the fewest computes that will stay.
    pub fn replica_slot(&self, situation: &Situation<'_>, failures: u32) -> Slot {
        let mut regions = self.0.clone();
        regions.sort_by_key(|region| {
            let computes = situation.computes.iter();
            let there = computes.filter(|(slot, _)| *slot / REGION_SLOTS == *region);
            there
                .filter(|(_, it)| !it.is_outdated && !it.is_draining && it.phase != Phase::Stopping)
                .count()
        });
        situation.free_slot(in_turn(&regions, failures))
    }
}

/// Computes without a region have the number 0.
fn in_turn(regions: &[u32], failures: u32) -> u32 {
    (failures as usize)
        .checked_rem(regions.len())
        .map_or(0, |index| regions[index])
}
