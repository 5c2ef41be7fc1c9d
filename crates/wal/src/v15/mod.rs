//! PostgreSQL 15, as of the source of 15.18.

mod conflict;
mod prune;

use crate::format::kind::{KindTable, kinds};
use crate::version::Version;

kinds! {
    /// `access/heapam_xlog.h`.
    Heap2 heap2 {
        PRUNE = 0x10 "PRUNE",
        VACUUM = 0x20 "VACUUM",
        FREEZE_PAGE = 0x30 "FREEZE_PAGE",
    }
}

pub(crate) const VERSION: Version = Version {
    kinds: KindTable::SHARED.with(KINDS),
    page_magic: 0xD110,
    control_version: 1300,
    catalog_version: 202_209_061,
    control_crc_offset: 288,
    has_wal_level_in_checkpoint: false,
    slot_version: 2,
    has_slot_invalidation_cause: false,
    relation_map_bytes: 512,
    slru_page_number_bytes: 4,
    statistics_item_bytes: 12,
    catalog_flag_bytes: 0,
    squeeze_always_sets_lsn: true,
    vacuum_clears_cycle_id: false,
    clean_heap_page: prune::redo,
    conflict: conflict::read,
};
