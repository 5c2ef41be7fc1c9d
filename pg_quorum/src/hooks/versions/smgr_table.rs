//! The storage manager's table (`smgrsw`, smgr.c).
//!
//! The table is not exported. Its only row is found by its content: the addresses of the functions of `md.c`.

use std::ffi::CStr;

use crate::os::elf::{ElfError, MainProgram, exported};
use crate::os::patch::Patch;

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
