//! Redo of resource manager Heap2 (heapam.c `heap2_redo`, 15.18).

use super::block::{BlockRedo, block_number, prepare};
use super::error::RedoFault;
use super::fields::Fields;
use super::heap::{INSERT_ALL_FROZEN_SET, INSERT_ALL_VISIBLE_CLEARED, add_tuple};
use super::heap_tuple::{HeapTuple, LoggedHeader, TupleId};
use super::page::{PD_ALL_VISIBLE, PageLayout};
use super::visibility_map::{self, apply_referenced_clears, is_of_map};
use crate::format::kind::heap2 as kind;
use crate::{BlockRef, Page, Record, RedoContext};

/// Applies the record to the page of `block`. The caller handles full-page images.
pub(super) fn redo(
    record: &Record<'_>,
    block: &BlockRef<'_>,
    page: &mut Page,
    ctx: &RedoContext,
) -> Result<(), RedoFault> {
    match record.info & kind::OPERATION_MASK {
        kind::VISIBLE => visible(record, block, page, ctx),
        _ if is_of_map(block) => apply_referenced_clears(record, block, page),
        kind::MULTI_INSERT => multi_insert(record, block, page),
        kind::LOCK_UPDATED => lock_updated(record, page),
        kind::REWRITE | kind::NEW_CID => Err(RedoFault::UnrelatedPage), // for logical decoding only
        _ => (record.version().clean_heap_page)(record, block, page),
    }
}

/// `heap_xlog_visible`: block 0 is the map page, block 1 the heap page.
///
/// The heap page always gets its flag, but gets the record's LSN only if hint bits are logged.
fn visible(
    record: &Record<'_>,
    block: &BlockRef<'_>,
    page: &mut Page,
    ctx: &RedoContext,
) -> Result<(), RedoFault> {
    let mut fields = Fields::new(record.main);
    let _cutoff_xid = fields.u32()?;
    let flags = fields.u8()?;
    if block.id == 0 {
        let heap_block = block_number(record, 1)?;
        return visibility_map::set(record.end, heap_block, flags, page);
    }
    if prepare(record, page)? == BlockRedo::Done {
        return Ok(());
    }
    page.set_flags(PD_ALL_VISIBLE);
    if ctx.hint_bits_logged {
        page.set_lsn(record.end);
    }
    Ok(())
}

/// `heap_xlog_multi_insert`.
fn multi_insert(record: &Record<'_>, block: &BlockRef<'_>, page: &mut Page) -> Result<(), RedoFault> {
    let is_init = record.info & kind::INIT_PAGE != 0;
    if is_init {
        page.init(0);
    } else if prepare(record, page)? == BlockRedo::Done {
        return Ok(());
    }
    let mut fields = Fields::new(record.main);
    let flags = fields.u8()?;
    fields.align(2);
    let count = fields.u16()?;
    let mut data = Fields::new(block.data);
    for index in 0..count {
        // A new page is filled in order; otherwise the record lists the line pointers.
        let offset = if is_init {
            index.saturating_add(1)
        } else {
            fields.u16()?
        };
        data.align(2);
        let len = usize::from(data.u16()?);
        let header = LoggedHeader {
            infomask2: data.u16()?,
            infomask: data.u16()?,
            data_offset: data.u8()?,
        };
        let ctid = TupleId {
            block: block.block,
            offset,
        };
        add_tuple(page, ctid, header, record.xid, data.take(len)?)?;
    }
    data.finish()?;
    page.set_lsn(record.end);
    if flags & INSERT_ALL_VISIBLE_CLEARED != 0 {
        page.clear_flags(PD_ALL_VISIBLE);
    }
    if flags & INSERT_ALL_FROZEN_SET != 0 {
        page.set_flags(PD_ALL_VISIBLE);
    }
    Ok(())
}

/// `heap_xlog_lock_updated`.
fn lock_updated(record: &Record<'_>, page: &mut Page) -> Result<(), RedoFault> {
    if prepare(record, page)? == BlockRedo::Done {
        return Ok(());
    }
    let mut fields = Fields::new(record.main);
    let xmax = fields.u32()?;
    let offset = fields.u16()?;
    let infobits = fields.u8()?;
    let mut tuple = HeapTuple::normal_at(page, offset)?;
    tuple.replace_xmax_bits(infobits);
    tuple.set_xmax(xmax);
    page.set_lsn(record.end);
    Ok(())
}
