//! The storage manager's table (`smgrsw`, smgr.c), and the functions of `md.c` that all versions have.
//!
//! The table is not exported. Its only row is found by its content: the addresses of the functions of `md.c`.

use std::ffi::{CStr, c_void};

use pgrx::pg_sys::{self, BlockNumber, ForkNumber, SMgrRelation};

use super::elf::{ElfError, MainProgram, exported};
use super::patch::Patch;
use super::version::FileNodeBackend;

/// `RELSEG_SIZE`: blocks in a segment file.
pub const BLOCKS_PER_SEGMENT: BlockNumber = pg_sys::RELSEG_SIZE;

unsafe extern "C-unwind" {
    pub fn mdcreate(reln: SMgrRelation, number: ForkNumber::Type, is_redo: bool);
    pub fn mdexists(reln: SMgrRelation, number: ForkNumber::Type) -> bool;
    pub fn mdunlink(node: FileNodeBackend, number: ForkNumber::Type, is_redo: bool);
    pub fn mdextend(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        block: BlockNumber,
        page: *const c_void,
        skip_fsync: bool,
    );
    pub fn mdwriteback(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        block: BlockNumber,
        nblocks: BlockNumber,
    );
    pub fn mdnblocks(reln: SMgrRelation, number: ForkNumber::Type) -> BlockNumber;
    pub fn mdtruncate(
        reln: SMgrRelation,
        number: ForkNumber::Type,
        old_blocks: BlockNumber,
        nblocks: BlockNumber,
    );
}

/// A field of the row (`f_smgr`).
#[derive(Clone, Copy)]
pub enum Field {
    Null,
    /// A function that stays.
    Stock(&'static CStr),
    /// A function, and its replacement with the same signature.
    Hooked(&'static CStr, *const ()),
}

/// Finds the row, and returns the patches for its hooked fields.
///
/// # Errors
/// A function is not exported, or there is not exactly one such row.
pub fn find(program: &MainProgram, row: &[Field]) -> Result<Vec<Patch>, ElfError> {
    let content = |field: &Field| match field {
        Field::Null => Ok(0),
        Field::Stock(name) | Field::Hooked(name, _) => exported(name),
    };
    let words = row.iter().map(content).collect::<Result<Vec<_>, _>>()?;
    let address = program.find_constant("the storage manager's table", &words)?;
    let patch = |(index, field): (usize, &Field)| match field {
        Field::Hooked(_, hook) => Some(Patch {
            slot: address + index * size_of::<usize>(),
            expected: words[index],
            replacement: *hook as usize,
        }),
        Field::Null | Field::Stock(_) => None,
    };
    Ok(row.iter().enumerate().filter_map(patch).collect())
}
