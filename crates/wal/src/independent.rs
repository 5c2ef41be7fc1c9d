//! Records whose pages can be replayed independently of each other.

use crate::format::kind::{btree, hash, heap, heap2};
use crate::{Record, Rmgr};

/// Whether a standby may replay a record on only some of its pages. This requires that no reader relies on the order in
/// which redo changes the pages, and that redo needs no cleanup lock.
///
/// Other records must be replayed as a whole. Redo of a page split, for example, holds several locks, so that a scan finds
/// each entry once.
pub fn has_independent_pages(record: &Record<'_>) -> bool {
    let heap_operation = record.info & heap::OPERATION_MASK;
    let is_independent = match record.rmgr {
        // heap_xlog_insert, heap_xlog_delete, heap_xlog_update, heap_xlog_lock: the transaction is still in progress, so no
        // snapshot depends on the order of its changes.
        Rmgr::Heap => matches!(
            heap_operation,
            heap::INSERT | heap::DELETE | heap::UPDATE | heap::HOT_UPDATE | heap::LOCK
        ),
        // heap_xlog_visible, heap_xlog_multi_insert, heap_xlog_lock_updated
        Rmgr::Heap2 => matches!(
            heap_operation,
            heap2::VISIBLE | heap2::MULTI_INSERT | heap2::LOCK_UPDATED
        ),
        // btree_xlog_insert, btree_xlog_mark_page_halfdead: their comments say why readers do not care.
        Rmgr::Btree => matches!(
            record.kind(),
            btree::INSERT_UPPER | btree::INSERT_META | btree::MARK_PAGE_HALFDEAD
        ),
        // hash_xlog_insert: the meta page only counts the entry.
        Rmgr::Hash => record.kind() == hash::INSERT,
        _ => false,
    };
    is_independent && record.blocks.iter().all(|block| block.applied_image().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::kind::{gin, gist};
    use crate::redo::test_records::record;

    fn is_independent(rmgr: Rmgr, info: u8) -> bool {
        has_independent_pages(&record(rmgr, info, &[], &[]))
    }

    #[test]
    fn records_whose_redo_couples_locks_or_needs_a_cleanup_lock_are_replayed_as_a_whole() {
        for (rmgr, kind) in [
            (Rmgr::Heap2, crate::v15::heap2::PRUNE),
            (Rmgr::Heap2, crate::v15::heap2::VACUUM),
            (Rmgr::Btree, btree::SPLIT_L),
            (Rmgr::Btree, btree::UNLINK_PAGE),
            (Rmgr::Btree, btree::NEWROOT),
            (Rmgr::Hash, hash::SPLIT_ALLOCATE_PAGE),
            (Rmgr::Hash, hash::VACUUM_ONE_PAGE),
            (Rmgr::Gin, gin::SPLIT),
            (Rmgr::Gist, gist::PAGE_SPLIT),
        ] {
            assert!(!is_independent(rmgr, kind), "{rmgr} {kind:02X}");
        }
    }

    #[test]
    fn a_record_that_begins_a_new_page_is_like_others_of_its_kind() {
        assert!(is_independent(Rmgr::Heap, heap::UPDATE_INIT));
        assert!(is_independent(Rmgr::Heap2, heap2::MULTI_INSERT_INIT));
        assert!(is_independent(Rmgr::Heap2, heap2::VISIBLE));
    }
}
