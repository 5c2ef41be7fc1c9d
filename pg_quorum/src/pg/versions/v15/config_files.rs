//! The interfaces of the configuration's parsers.

use std::ffi::{CStr, c_char, c_int};
use std::ptr::null_mut;

use pgrx::pg_sys;

/// `TokenizedAuthLine` (hba.h).
#[repr(C)]
pub struct TokenizedAuthLine {
    pub fields: *mut pg_sys::List,
    line_num: c_int,
    raw_line: *const c_char,
    pub err_msg: *const c_char,
}

unsafe extern "C-unwind" {
    fn tokenize_auth_file(
        name: *const c_char,
        file: *mut libc::FILE,
        lines: *mut *mut pg_sys::List,
        elevel: c_int,
    ) -> *mut libc::c_void;
}

/// Passes the list of a file's [`TokenizedAuthLine`]s to `read`. Returns `None` if the file cannot be opened.
pub fn with_auth_lines<T>(
    path: &CStr,
    elevel: c_int,
    read: impl FnOnce(*mut pg_sys::List) -> T,
) -> Option<T> {
    // SAFETY: the calls of `fill_hba_view` (hbafuncs.c), in their order.
    unsafe {
        let file = pg_sys::AllocateFile(path.as_ptr(), c"r".as_ptr());
        if file.is_null() {
            return None;
        }
        let mut lines = null_mut();
        let context = tokenize_auth_file(path.as_ptr(), file.cast(), &raw mut lines, elevel);
        pg_sys::FreeFile(file);
        let outcome = read(lines);
        pg_sys::MemoryContextDelete(context.cast());
        Some(outcome)
    }
}

/// Returns the records of all parameters.
pub fn parameters() -> Vec<*mut pg_sys::config_generic> {
    // SAFETY: an array with its length.
    unsafe {
        let (records, count) = (pg_sys::get_guc_variables(), pg_sys::GetNumConfigOptions());
        std::slice::from_raw_parts(records, count.unsigned_abs() as usize).to_vec()
    }
}
