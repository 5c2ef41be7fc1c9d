//! Reading the server's parse trees.

use std::ffi::{CStr, c_char, c_void};

use pgrx::pg_sys;

/// # Safety
/// `value` must be a C string or null.
pub unsafe fn text(value: *const c_char) -> String {
    if value.is_null() {
        return String::new();
    }
    // SAFETY: guaranteed by the caller.
    unsafe { CStr::from_ptr(value) }.to_string_lossy().into_owned()
}

/// # Safety
/// `list` must be a list of pointers or null.
pub unsafe fn list_cells(list: *mut pg_sys::List) -> impl Iterator<Item = *mut c_void> {
    // SAFETY: guaranteed by the caller: `length` cells that hold pointers.
    let cells = unsafe {
        if list.is_null() {
            &[][..]
        } else {
            std::slice::from_raw_parts((*list).elements, usize::try_from((*list).length).unwrap_or(0))
        }
    };
    // SAFETY: as above.
    cells.iter().map(|cell| unsafe { cell.ptr_value })
}
