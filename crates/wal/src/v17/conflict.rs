//! `snapshotConflictHorizon` and `isCatalogRel` in records (17.12).

use super::heap2::{PRUNE_ON_ACCESS, PRUNE_VACUUM_CLEANUP, PRUNE_VACUUM_SCAN};
use super::prune::{HAS_CONFLICT_HORIZON, IS_CATALOG_REL};
use crate::conflict::Conflict;
use crate::format::kind::{btree, gist, hash, heap2, spgist};
use crate::{Record, Rmgr, WalError};

/// `VISIBILITYMAP_XLOG_CATALOG_REL`.
const VISIBLE_IN_CATALOG: u8 = 0x04;

pub(super) fn read(record: &Record<'_>) -> Result<Conflict, WalError> {
    let at = |offset: usize| {
        let mut reader = record.main_reader();
        reader.skip(offset).map(|()| reader)
    };
    let (horizon, is_catalog) = match (record.rmgr, record.kind()) {
        // xl_heap_prune
        (Rmgr::Heap2, PRUNE_ON_ACCESS | PRUNE_VACUUM_SCAN | PRUNE_VACUUM_CLEANUP)
            if at(1)?.u8()? & HAS_CONFLICT_HORIZON != 0 =>
        {
            (at(2)?.u32()?, at(1)?.u8()? & IS_CATALOG_REL != 0)
        }
        // xl_heap_visible
        (Rmgr::Heap2, heap2::VISIBLE) => (at(0)?.u32()?, at(4)?.u8()? & VISIBLE_IN_CATALOG != 0),
        // xl_btree_delete
        (Rmgr::Btree, btree::DELETE) => (at(0)?.u32()?, at(8)?.bool()?),
        // xl_hash_vacuum_one_page, gistxlogDelete
        (Rmgr::Hash, hash::VACUUM_ONE_PAGE) | (Rmgr::Gist, gist::DELETE) => (at(0)?.u32()?, at(6)?.bool()?),
        // spgxlogVacuumRedirect
        (Rmgr::SpGist, spgist::VACUUM_REDIRECT) => (at(4)?.u32()?, at(8)?.bool()?),
        _ => return Ok(Conflict::default()),
    };
    Ok(Conflict { horizon, is_catalog })
}
