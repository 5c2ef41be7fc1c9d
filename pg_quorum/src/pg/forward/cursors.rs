//! The session's open cursors. PostgreSQL can only look a cursor up by its name, so the names are noted when their queries start.

use std::cell::RefCell;
use std::ffi::{CStr, CString};

use pgrx::pg_sys;

thread_local! {
    static NAMES: RefCell<Vec<CString>> = const { RefCell::new(Vec::new()) };
}

/// Notes the active portal if it has a name. Called when a query starts.
pub fn note_active() {
    // SAFETY: the active portal is null or live, and its name is a C string.
    let name = unsafe {
        let portal = pg_sys::ActivePortal.as_ref().filter(|portal| portal.visible);
        portal.map_or(c"", |portal| CStr::from_ptr(portal.name))
    };
    let is_known = || NAMES.with_borrow(|names| names.iter().any(|known| known.as_c_str() == name));
    if !name.is_empty() && !is_known() {
        let mut names = open();
        names.push(name.to_owned());
        NAMES.set(names);
    }
}

/// Returns the names of the open cursors.
pub fn open() -> Vec<CString> {
    NAMES.with_borrow_mut(|names| {
        // SAFETY: a lookup of a C string, which raises no error.
        names.retain(|name| !unsafe { pg_sys::GetPortalByName(name.as_ptr()) }.is_null());
        names.clone()
    })
}
