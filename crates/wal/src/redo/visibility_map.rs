//! The visibility map (visibilitymap.c, 15.18): two bits for each heap page.
//!
//! ```text
//! header 24 | byte 0: heap blocks 3 2 1 0, each (all frozen, all visible) | byte 1: 7 6 5 4 | ...
//! ```
//!
//! Heap records clear bits in one of two forms, and one log can have both (`heap_xlog_vm_clear`, heapam.c, 17.12):
//!
//! - *implied*: the record does not refer to the map. Bits are cleared whatever the page's LSN is, and the LSN stays.
//! - *referenced*: the map pages are among the record's blocks, and are treated like any other page.
//!
//! The record shows which form it has, so neither the major nor the minor version matters.

use smallvec::SmallVec;
use types::{BLOCK_SIZE, ForkNumber, Lsn, RelFileNode, RelFork};

use super::error::RedoFault;
use super::fields::Fields;
use super::page::{HEADER_BYTES, PageLayout};
use crate::format::kind;
use crate::{BlockRef, Page, Record, Rmgr};

/// `MAPSIZE`.
const MAP_BYTES: usize = BLOCK_SIZE - HEADER_BYTES;
const BITS_PER_HEAP_BLOCK: u32 = 2;
const HEAP_BLOCKS_PER_BYTE: u32 = 4;
/// `HEAPBLOCKS_PER_PAGE`.
pub(crate) const HEAP_BLOCKS_PER_PAGE: u32 = MAP_BYTES as u32 * HEAP_BLOCKS_PER_BYTE;

/// `VISIBILITYMAP_ALL_FROZEN`.
const ALL_FROZEN: u8 = 0x02;
/// `VISIBILITYMAP_VALID_BITS`.
const VALID_BITS: u8 = 0x03;

/// Bits that a record clears.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Clear {
    pub(crate) rel: RelFileNode,
    pub(crate) heap_block: u32,
    bits: u8,
}

impl Clear {
    /// Returns the map page that holds the bits.
    pub(crate) fn map_page(&self) -> (RelFork, u32) {
        map_page_of(self.rel, self.heap_block)
    }
}

/// Returns the map page with a heap block's bits.
pub(crate) fn map_page_of(rel: RelFileNode, heap_block: u32) -> (RelFork, u32) {
    let fork = ForkNumber::VisibilityMap;
    (RelFork { rel, fork }, heap_block / HEAP_BLOCKS_PER_PAGE)
}

/// Returns the position of a heap block's bits: the index of the byte in the page, and the shift in the byte.
fn position(heap_block: u32) -> (usize, u32) {
    let in_page = heap_block % HEAP_BLOCKS_PER_PAGE;
    let byte = HEADER_BYTES + (in_page / HEAP_BLOCKS_PER_BYTE) as usize;
    (byte, in_page % HEAP_BLOCKS_PER_BYTE * BITS_PER_HEAP_BLOCK)
}

/// Returns the map bits that `record` clears, according to the `*_ALL_VISIBLE_CLEARED` and
/// `XLH_LOCK_ALL_FROZEN_CLEARED` flags of heap records (heapam_xlog.h). An update may clear bits of two heap pages.
fn clears(record: &Record<'_>) -> Result<SmallVec<[Clear; 2]>, RedoFault> {
    let mut clears = SmallVec::new();
    let mut clear = |id: u8, bits: u8| {
        let block = record.block(id).ok_or(RedoFault::MissingBlock { id })?;
        clears.push(Clear {
            rel: block.rel.rel,
            heap_block: block.block,
            bits,
        });
        Ok::<(), RedoFault>(())
    };
    let flags_at = |at: usize| {
        let mut fields = Fields::new(record.main);
        fields.take(at)?;
        fields.u8()
    };
    let operation = record.info & kind::heap::OPERATION_MASK;
    match (record.rmgr, operation) {
        (Rmgr::Heap, kind::heap::INSERT) if flags_at(2)? & 1 != 0 => clear(0, VALID_BITS)?,
        (Rmgr::Heap, kind::heap::DELETE) if flags_at(7)? & 1 != 0 => clear(0, VALID_BITS)?,
        (Rmgr::Heap, kind::heap::UPDATE | kind::heap::HOT_UPDATE) => {
            let flags = flags_at(7)?;
            if flags & 1 != 0 {
                clear(u8::from(record.block(1).is_some()), VALID_BITS)?;
            }
            if flags & 2 != 0 {
                clear(0, VALID_BITS)?;
            }
        }
        (Rmgr::Heap, kind::heap::LOCK) | (Rmgr::Heap2, kind::heap2::LOCK_UPDATED)
            if flags_at(7)? & 1 != 0 =>
        {
            clear(0, ALL_FROZEN)?;
        }
        (Rmgr::Heap2, kind::heap2::MULTI_INSERT) if flags_at(0)? & 1 != 0 => clear(0, VALID_BITS)?,
        _ => {}
    }
    Ok(clears)
}

/// Returns the bits that `record` clears on map pages that it does not refer to. A record that refers to one map page
/// refers to all that it changes (`heap_xlog_update`, 17.12).
pub(crate) fn implied_clears(record: &Record<'_>) -> Result<SmallVec<[Clear; 2]>, RedoFault> {
    let mut clears = clears(record)?;
    if record.blocks.iter().any(is_of_map) {
        clears.clear();
    }
    Ok(clears)
}

pub(super) fn is_of_map(block: &BlockRef<'_>) -> bool {
    block.rel.fork == ForkNumber::VisibilityMap
}

/// Applies the record to a map page that it does not refer to.
pub(super) fn apply_implied_clears(
    record: &Record<'_>,
    map: RelFork,
    map_block: u32,
    page: &mut Page,
) -> Result<(), RedoFault> {
    clear_bits(&implied_clears(record)?, (map, map_block), page).map(|_| ())
}

/// Applies the record to a map page that it refers to. If the bits are already clear, the page's LSN stays.
pub(super) fn apply_referenced_clears(
    record: &Record<'_>,
    block: &BlockRef<'_>,
    page: &mut Page,
) -> Result<(), RedoFault> {
    if record.end <= page.lsn() {
        return Ok(());
    }
    let has_changed = clear_bits(&clears(record)?, (block.rel, block.block), page)?;
    if has_changed {
        page.set_lsn(record.end);
    }
    Ok(())
}

/// `visibilitymap_clear` for the clears that concern `map_page`. Returns whether any of the bits was set.
fn clear_bits(clears: &[Clear], map_page: (RelFork, u32), page: &mut Page) -> Result<bool, RedoFault> {
    let mut on_page = clears
        .iter()
        .filter(|clear| clear.map_page() == map_page)
        .peekable();
    on_page.peek().ok_or(RedoFault::UnrelatedPage)?;
    init_if_new(page);
    let mut has_changed = false;
    for clear in on_page {
        let (byte, shift) = position(clear.heap_block);
        has_changed |= page[byte] & clear.bits << shift != 0;
        page[byte] &= !(clear.bits << shift);
    }
    Ok(has_changed)
}

/// `vm_readbuf` and `vm_extend`: a map page that was never written to is an empty page.
fn init_if_new(page: &mut Page) {
    if page.is_new() {
        page.init(0);
    }
}

/// The map half of `heap_xlog_visible`, with `visibilitymap_set`. If the bits are already set, the page's LSN stays.
pub(super) fn set(record_end: Lsn, heap_block: u32, flags: u8, page: &mut Page) -> Result<(), RedoFault> {
    if record_end <= page.lsn() {
        return Ok(());
    }
    init_if_new(page);
    let (byte, shift) = position(heap_block);
    let bits = flags & VALID_BITS;
    if bits != page[byte] >> shift & VALID_BITS {
        page[byte] |= bits << shift;
        page.set_lsn(record_end);
    }
    Ok(())
}

/// Returns the last map page that remains when the heap is cut to `heap_blocks`, if it still has bits of removed heap
/// pages. `None` if the cut is at the boundary of two map pages, so that there is nothing to clear.
pub(crate) fn page_with_tail_bits(heap_blocks: u32) -> Option<u32> {
    (!heap_blocks.is_multiple_of(HEAP_BLOCKS_PER_PAGE)).then_some(heap_blocks / HEAP_BLOCKS_PER_PAGE)
}

/// `visibilitymap_prepare_truncate`: clears the bits of heap blocks from `heap_blocks` on.
pub(super) fn clear_tail_bits(heap_blocks: u32, page: &mut Page) {
    init_if_new(page);
    let (byte, shift) = position(heap_blocks);
    page[byte + 1..].fill(0);
    page[byte] &= (1 << shift) - 1;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_keeps_the_bits_in_front_only() {
        let mut page: Page = [0xFF; BLOCK_SIZE];
        clear_tail_bits(HEAP_BLOCKS_PER_PAGE * 3 + 5, &mut page);
        assert_eq!(page[HEADER_BYTES], 0xFF);
        assert_eq!(page[HEADER_BYTES + 1], 0x03);
        assert!(page[HEADER_BYTES + 2..].iter().all(|byte| *byte == 0));
        assert_eq!(page_with_tail_bits(HEAP_BLOCKS_PER_PAGE * 3 + 5), Some(3));
        assert_eq!(page_with_tail_bits(HEAP_BLOCKS_PER_PAGE * 3), None);
    }

    #[test]
    fn the_last_heap_block_of_a_map_page_has_the_last_bits() {
        assert_eq!(position(HEAP_BLOCKS_PER_PAGE - 1), (BLOCK_SIZE - 1, 6));
        assert_eq!(position(HEAP_BLOCKS_PER_PAGE), (HEADER_BYTES, 0));
    }

    #[test]
    fn bits_that_are_set_already_leave_the_lsn_alone() {
        let mut page: Page = [0; BLOCK_SIZE];
        set(Lsn(100), 7, 3, &mut page).unwrap();
        set(Lsn(200), 7, 3, &mut page).unwrap();
        assert_eq!(page.lsn(), Lsn(100));
        set(Lsn(300), 6, 1, &mut page).unwrap();
        assert_eq!(page.lsn(), Lsn(300));
        assert_eq!(page[HEADER_BYTES + 1], 0b1101_0000);
    }
}
