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

use crate::cache::clear_combo_ids;
use crate::os::patch::Patch;
use crate::pg::storage::page::Page;

/// The place of the low byte of `GISTPageOpaqueData.flags`, and the flag in it (`gist.h`).
const GIST_FLAGS_AT: usize = BLOCK_SIZE - 4;
const F_TUPLES_DELETED: u8 = 1 << 2;

type Mask = unsafe extern "C-unwind" fn(*mut c_char, BlockNumber);
type FurtherMask = fn(&mut Page);

/// Resource managers, and what to mask after their own functions.
const MASKS: [(RmgrIds::Type, FurtherMask); 3] = [
    (RmgrIds::RM_GIST_ID, mask_gist),
    (RmgrIds::RM_HEAP_ID, clear_combo_ids),
    (RmgrIds::RM_HEAP2_ID, clear_combo_ids),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flag_of_tuples_is_masked_in_a_heap_page() {
        let mut page = [0xFF; BLOCK_SIZE];
        page[12..14].copy_from_slice(&32_u16.to_le_bytes());
        // A tuple, and a redirection, whose offset is not a place.
        page[24..28].copy_from_slice(&(8000_u32 | 1 << 15 | 40 << 17).to_le_bytes());
        page[28..32].copy_from_slice(&(100_u32 | 2 << 15).to_le_bytes());
        let mut expected = page;
        expected[8020] = 0xDF;
        clear_combo_ids(&mut page);
        assert_eq!(page, expected);
    }
}
