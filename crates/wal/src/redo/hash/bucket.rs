//! Tuples of bucket and overflow pages (hash_xlog.c, 15.18).

use super::page::{HashPage, LH_PAGE_HAS_DEAD_TUPLES};
use crate::redo::block::change_if_needed;
use crate::redo::compact::delete_index_items;
use crate::redo::error::RedoFault;
use crate::redo::fields::{Fields, U16Array};
use crate::redo::index_tuple::take_aligned;
use crate::redo::page::PageLayout;
use crate::{BlockRef, Page, Record};

/// `hash_xlog_insert`, block 0.
pub(super) fn insert(record: &Record<'_>, block: &BlockRef<'_>, page: &mut Page) -> Result<(), RedoFault> {
    change_if_needed(record, page, |page| {
        let offset = Fields::new(record.main).u16()?;
        page.add_index_item(offset, block.data)?;
        Ok(())
    })
}

/// `hash_xlog_move_page_contents`, block 1: tuples that come from a later page of the bucket.
pub(super) fn add_moved(record: &Record<'_>, block: &BlockRef<'_>, page: &mut Page) -> Result<(), RedoFault> {
    change_if_needed(record, page, |page| {
        add_tuples(page, block.data, Fields::new(record.main).u16()?)
    })
}

/// `hash_xlog_move_page_contents`, block 2: removes the moved tuples from that page.
pub(super) fn delete_moved(
    record: &Record<'_>,
    block: &BlockRef<'_>,
    page: &mut Page,
) -> Result<(), RedoFault> {
    change_if_needed(record, page, |page| delete_tuples(page, block.data))
}

/// `hash_xlog_delete`, block 1.
pub(super) fn delete(record: &Record<'_>, block: &BlockRef<'_>, page: &mut Page) -> Result<(), RedoFault> {
    change_if_needed(record, page, |page| {
        let clears_dead_mark = Fields::new(record.main).bool()?;
        delete_tuples(page, block.data)?;
        if clears_dead_mark {
            HashPage::of(page)?.clear_flags(LH_PAGE_HAS_DEAD_TUPLES);
        }
        Ok(())
    })
}

/// `hash_xlog_vacuum_one_page`, block 0.
pub(super) fn vacuum(record: &Record<'_>, page: &mut Page) -> Result<(), RedoFault> {
    change_if_needed(record, page, |page| {
        delete_index_items(page, vacuumed_offsets(record)?)?;
        HashPage::of(page)?.clear_flags(LH_PAGE_HAS_DEAD_TUPLES);
        Ok(())
    })
}

/// Reads `xl_hash_vacuum_one_page`. In every version, the count fits into the first two of the four bytes before the offsets.
pub(super) fn vacuumed_offsets<'a>(record: &Record<'a>) -> Result<U16Array<'a>, RedoFault> {
    let mut fields = Fields::new(record.main);
    let _conflict_horizon = fields.u32()?;
    let count = usize::from(fields.u16()?);
    fields.align(4);
    fields.u16_array(count)
}

/// Adds `count` tuples. `data` has their line pointer numbers first, then the tuples.
pub(super) fn add_tuples(page: &mut Page, data: &[u8], count: u16) -> Result<(), RedoFault> {
    let mut fields = Fields::new(data);
    for offset in fields.u16_array(usize::from(count))?.iter() {
        // The padding counts as part of the item.
        page.add_index_item(offset, take_aligned(&mut fields)?)?;
    }
    fields.finish()
}

/// Removes the tuples whose line pointer numbers are in `data`.
fn delete_tuples(page: &mut Page, data: &[u8]) -> Result<(), RedoFault> {
    delete_index_items(page, Fields::new(data).u16_array(data.len() / 2)?)
}
