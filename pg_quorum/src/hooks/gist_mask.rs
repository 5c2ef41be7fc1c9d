//! Makes `wal_consistency_checking` on a replica ignore the flag `F_TUPLES_DELETED` of GiST pages.
//!
//! Nothing reads that flag. Our redo sets it, as 15.18 and 18.6 do, but a writer of 15.20 or 17.12 does not. `gist_mask`
//! (`gistxlog.c` 17.12) leaves it in, so the replica would stop at an "inconsistent page".

use std::ffi::c_char;
use std::sync::OnceLock;

use pgrx::pg_sys::{BlockNumber, RmgrData};
use types::BLOCK_SIZE;

use crate::pg::patch::Patch;

/// The place of the low byte of `GISTPageOpaqueData.flags`, and the flag in it (`gist.h`).
const FLAGS_AT: usize = BLOCK_SIZE - 4;
const F_TUPLES_DELETED: u8 = 1 << 2;

type Mask = unsafe extern "C-unwind" fn(*mut c_char, BlockNumber);

static ORIGINAL: OnceLock<Mask> = OnceLock::new();

/// Returns the patch for GiST's entry in the table of resource managers.
pub fn find(entry: &RmgrData) -> Option<Patch> {
    let original = entry.rm_mask?;
    let _ = ORIGINAL.set(original);
    Some(Patch {
        slot: &raw const entry.rm_mask as usize,
        expected: original as usize,
        replacement: mask as Mask as usize,
    })
}

/// Has no pgrx guard, and holds nothing that needs dropping: an ERROR of the original passes through this frame.
unsafe extern "C-unwind" fn mask(page: *mut c_char, block: BlockNumber) {
    if let Some(original) = ORIGINAL.get() {
        // SAFETY: the caller's arguments.
        unsafe { original(page, block) };
    }
    // SAFETY: `verifyBackupPageConsistency` passes its own copy of a whole page.
    unsafe { *page.cast::<u8>().add(FLAGS_AT) &= !F_TUPLES_DELETED };
}
