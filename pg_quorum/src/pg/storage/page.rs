//! The pages of relations, as bytes.

use pgrx::pg_sys;
use types::BLOCK_SIZE;

/// A page of a relation.
pub type Page = [u8; BLOCK_SIZE];

/// The opposite of `PageIsNew` (bufpage.h 15.18).
pub fn is_initialized(page: &Page) -> bool {
    let upper = std::mem::offset_of!(pg_sys::PageHeaderData, pd_upper);
    page[upper..upper + 2] != [0, 0]
}
