//! PostgreSQL 17, as of the source of 17.12.

mod conflict;
mod prune;
#[cfg(test)]
mod tests;

use crate::format::kind::{KindTable, kinds};
use crate::version::Version;

kinds! {
    /// `catalog/pg_control.h`.
    Xlog xlog {
        CHECKPOINT_REDO = 0xE0 "CHECKPOINT_REDO",
    }
    /// `access/heapam_xlog.h`.
    Heap2 heap2 {
        PRUNE_ON_ACCESS = 0x10 "PRUNE_ON_ACCESS",
        PRUNE_VACUUM_SCAN = 0x20 "PRUNE_VACUUM_SCAN",
        PRUNE_VACUUM_CLEANUP = 0x30 "PRUNE_VACUUM_CLEANUP",
    }
}

pub(crate) const VERSION: Version = Version {
    kinds: KindTable::SHARED.with(KINDS),
    page_magic: 0xD116,
    control_version: 1700,
    catalog_version: 202_406_281,
    control_crc_offset: 288,
    has_wal_level_in_checkpoint: true,
    slot_version: 5,
    has_slot_invalidation_cause: true,
    relation_map_bytes: 524,
    slru_page_number_bytes: 8,
    statistics_item_bytes: 12,
    catalog_flag_bytes: 2,
    squeeze_always_sets_lsn: false,
    vacuum_clears_cycle_id: false,
    clean_heap_page: prune::redo,
    conflict: conflict::read,
};
