//! The conflict horizons in records (15.18). A standby cannot decode logically, so no record marks catalogs.

use super::heap2;
use crate::conflict::Conflict;
use crate::format::kind::heap2::VISIBLE;
use crate::format::kind::{btree, gist, hash, spgist};
use crate::{Record, Rmgr, WalError};

pub(super) fn read(record: &Record<'_>) -> Result<Conflict, WalError> {
    let mut reader = record.main_reader();
    let horizon = match (record.rmgr, record.kind()) {
        // heap_xlog_prune, heap_xlog_visible, btree_xlog_delete, hash_xlog_vacuum_one_page, gistRedoDeleteRecord
        (Rmgr::Heap2, heap2::PRUNE | VISIBLE)
        | (Rmgr::Btree, btree::DELETE)
        | (Rmgr::Hash, hash::VACUUM_ONE_PAGE)
        | (Rmgr::Gist, gist::DELETE) => reader.u32()?,
        // heap_xlog_freeze_page: cutoff_xid
        (Rmgr::Heap2, heap2::FREEZE_PAGE) => previous_xid(reader.u32()?),
        // spgRedoVacuumRedirect: nToPlaceholder u16 | firstPlaceholder u16 | newestRedirectXid
        (Rmgr::SpGist, spgist::VACUUM_REDIRECT) => {
            reader.skip(4)?;
            reader.u32()?
        }
        _ => 0,
    };
    Ok(Conflict {
        horizon,
        is_catalog: false,
    })
}

/// `TransactionIdRetreat`: the numbers below 3 are not those of ordinary transactions.
fn previous_xid(xid: u32) -> u32 {
    const FIRST_NORMAL: u32 = 3;
    match xid.wrapping_sub(1) {
        previous if previous < FIRST_NORMAL => u32::MAX,
        previous => previous,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redo::test_records::record;

    fn horizon(rmgr: Rmgr, info: u8, main: &[u8]) -> Option<u32> {
        let record = record(rmgr, info, main, &[]);
        crate::conflict_horizon(&record).unwrap()
    }

    #[test]
    fn the_horizon_is_the_transaction_that_redo_uses() {
        let main = [&700_u32.to_le_bytes()[..], &[1; 8]].concat();
        assert_eq!(horizon(Rmgr::Heap2, heap2::PRUNE, &main), Some(700));
        assert_eq!(horizon(Rmgr::Heap2, VISIBLE, &main), Some(700));
        assert_eq!(horizon(Rmgr::Heap2, heap2::FREEZE_PAGE, &main), Some(699));
        assert_eq!(horizon(Rmgr::Btree, btree::DELETE, &main), Some(700));
        assert_eq!(horizon(Rmgr::Gist, gist::DELETE, &main), Some(700));
        assert_eq!(horizon(Rmgr::Hash, hash::VACUUM_ONE_PAGE, &main), Some(700));
        let redirect = [&[9; 4][..], &main].concat();
        assert_eq!(
            horizon(Rmgr::SpGist, spgist::VACUUM_REDIRECT, &redirect),
            Some(700)
        );
    }

    #[test]
    fn other_records_have_no_conflict() {
        assert_eq!(horizon(Rmgr::Heap2, heap2::VACUUM, &[7; 8]), None);
        assert_eq!(horizon(Rmgr::Btree, btree::VACUUM, &[7; 8]), None);
        assert_eq!(horizon(Rmgr::Heap2, VISIBLE, &[0; 5]), None);
    }

    #[test]
    fn the_transaction_before_the_first_one_is_the_last_one() {
        assert_eq!(previous_xid(3), u32::MAX);
        assert_eq!(previous_xid(4), 3);
    }
}
