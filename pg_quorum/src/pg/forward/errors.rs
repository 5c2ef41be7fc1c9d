//! Sees errors when they are raised, before the user's code can catch them.

use std::ffi::{c_char, c_int, c_void};
use std::ptr::null_mut;

use pgrx::{PgSqlErrorCode, pg_sys};

/// Without pgrx's guard, because they work on the error that is being raised.
mod unguarded {
    use super::{c_char, c_int};

    unsafe extern "C-unwind" {
        pub fn geterrcode() -> c_int;
        pub fn errcode(code: c_int) -> c_int;
        pub fn errhint(format: *const c_char, ...) -> c_int;
    }
}

/// An error or a notice that is being raised.
pub struct Raised(());

impl Raised {
    pub fn is(&self, code: PgSqlErrorCode) -> bool {
        // SAFETY: this value exists only in a callback of `errfinish`.
        unsafe { unguarded::geterrcode() == code as c_int }
    }

    /// Gives the error the SQLSTATE of a refusal.
    pub fn make_refusal(&self, hint: &std::ffi::CStr) {
        // SAFETY: as above; the format takes one C string.
        unsafe {
            unguarded::errcode(PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED as c_int);
            unguarded::errhint(c"%s".as_ptr(), hint.as_ptr());
        }
    }
}

/// Calls `observer`, which must not fail, for each report until the outermost function that is running has returned.
///
/// The entry goes to the far end of `error_context_stack`, because the owners of the others expect to be at its top.
pub fn watch(observer: fn(&Raised)) {
    static mut ENTRY: pg_sys::ErrorContextCallback = pg_sys::ErrorContextCallback {
        previous: null_mut(),
        callback: Some(call),
        arg: null_mut(),
    };
    unsafe extern "C-unwind" fn call(observer: *mut c_void) {
        // SAFETY: the argument is the function that `watch` has stored.
        unsafe { std::mem::transmute::<*mut c_void, fn(&Raised)>(observer)(&Raised(())) }
    }
    // SAFETY: on the main thread. The stack's entries are live, and ours lives as long as the process.
    unsafe {
        let (entry, mut link) = (&raw mut ENTRY, &raw mut pg_sys::error_context_stack);
        while !(*link).is_null() && *link != entry {
            link = &raw mut (**link).previous;
        }
        (*entry).arg = observer as *mut c_void;
        *link = entry;
    }
}
