//! Makes `wal_consistency_checking` on a replica ignore two flags that mean nothing there, and that PostgreSQL's masks leave in.
//! The replica would stop at an "inconsistent page".
//!
//! - `F_TUPLES_DELETED` of GiST pages, which nothing reads (`gist_mask`, gistxlog.c 17.12). Our redo sets it, as 15.18 and
//!   18.6 do, but a writer of 15.20 or 17.12 does not.
//! - `HEAP_COMBOCID` of tuples, which matters only inside the transaction that has set it. Redo does not reproduce it, and
//!   `heap_mask` (heapam.c 15.18) does not always hide it.

use std::ffi::c_char;
use std::sync::OnceLock;

use pgrx::pg_sys::{BlockNumber, RmgrData, RmgrIds};
use types::BLOCK_SIZE;

use crate::pg::patch::Patch;
use crate::shared::Page;

/// The place of the low byte of `GISTPageOpaqueData.flags`, and the flag in it (`gist.h`).
const GIST_FLAGS_AT: usize = BLOCK_SIZE - 4;
const F_TUPLES_DELETED: u8 = 1 << 2;
/// The places of `pd_lower` and of the line pointers in a page (`bufpage.h`).
const LOWER_AT: usize = 12;
const LINE_POINTERS_AT: usize = 24;
/// A line pointer has 15 bits of offset, and then two of state (`itemid.h`).
const OFFSET_BITS: u32 = 15;
const LP_NORMAL: u32 = 1;
/// The place of the low byte of `t_infomask` in a tuple, and the flag in it (`htup_details.h`).
const INFOMASK_AT: usize = 20;
const HEAP_COMBOCID: u8 = 0x20;

type Mask = unsafe extern "C-unwind" fn(*mut c_char, BlockNumber);
type FurtherMask = fn(&mut Page);

/// Resource managers, and what to mask after their own functions.
const MASKS: [(RmgrIds::Type, FurtherMask); 3] = [
    (RmgrIds::RM_GIST_ID, mask_gist),
    (RmgrIds::RM_HEAP_ID, mask_heap),
    (RmgrIds::RM_HEAP2_ID, mask_heap),
];

static ORIGINALS: [OnceLock<Mask>; MASKS.len()] = [const { OnceLock::new() }; MASKS.len()];

/// Returns the patches for the table of resource managers.
pub fn find(table: &[RmgrData]) -> impl Iterator<Item = Patch> {
    let replacements: [Mask; MASKS.len()] = [mask::<0>, mask::<1>, mask::<2>];
    (0..MASKS.len()).filter_map(move |index| {
        let entry = &table[MASKS[index].0 as usize];
        let original = entry.rm_mask?;
        Some(Patch {
            slot: &raw const entry.rm_mask as usize,
            expected: *ORIGINALS[index].get_or_init(|| original) as usize,
            replacement: replacements[index] as usize,
        })
    })
}

/// Has no pgrx guard, and holds nothing that needs dropping: an ERROR of the original passes through this frame.
unsafe extern "C-unwind" fn mask<const INDEX: usize>(page: *mut c_char, block: BlockNumber) {
    if let Some(original) = ORIGINALS[INDEX].get() {
        // SAFETY: the caller's arguments.
        unsafe { original(page, block) };
    }
    // SAFETY: `verifyBackupPageConsistency` passes its own copy of a whole page.
    MASKS[INDEX].1(unsafe { &mut *page.cast() });
}

fn mask_gist(page: &mut Page) {
    page[GIST_FLAGS_AT] &= !F_TUPLES_DELETED;
}

fn mask_heap(page: &mut Page) {
    let lower = usize::from(u16::from_le_bytes([page[LOWER_AT], page[LOWER_AT + 1]]));
    for at in (LINE_POINTERS_AT..lower.min(BLOCK_SIZE)).step_by(size_of::<u32>()) {
        let pointer = u32::from_le_bytes(std::array::from_fn(|byte| page[at + byte]));
        let offset = (pointer % (1 << OFFSET_BITS)) as usize;
        if (pointer >> OFFSET_BITS) % 4 == LP_NORMAL
            && let Some(flags) = page.get_mut(offset + INFOMASK_AT)
        {
            *flags &= !HEAP_COMBOCID;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flag_of_tuples_is_masked_in_a_heap_page() {
        let mut page = [0xFF; BLOCK_SIZE];
        page[LOWER_AT..][..2].copy_from_slice(&32_u16.to_le_bytes());
        // A tuple, and a redirection, whose offset is not a place.
        page[24..28].copy_from_slice(&(8000_u32 | 1 << 15 | 40 << 17).to_le_bytes());
        page[28..32].copy_from_slice(&(100_u32 | 2 << 15).to_le_bytes());
        let mut expected = page;
        expected[8020] = 0xDF;
        mask_heap(&mut page);
        assert_eq!(page, expected);
    }
}
