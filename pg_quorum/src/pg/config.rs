//! The server's settings.

use std::ffi::{CStr, CString};

use pgrx::pg_sys::{self, GucContext, GucSource};
use wal::WalLayout;

/// The value of a setting as text, or an empty string if there is no such setting.
pub fn get(name: &str) -> String {
    let name = c_text(name);
    // SAFETY: a C string; the result is the setting's own memory, copied immediately.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        if value.is_null() {
            return String::new();
        }
        CStr::from_ptr(value).to_string_lossy().into_owned()
    }
}

/// The value of an integer setting in its own unit, or zero if it is not an integer.
pub fn get_number(name: &str) -> u64 {
    get(name).parse().unwrap_or(0)
}

/// Sets a parameter with priority over every configuration file, command line and database setting.
pub fn force(name: &str, value: &str) {
    set(name, value, GucSource::PGC_S_OVERRIDE);
}

/// Sets a parameter unless anything else does.
pub fn set_default(name: &str, value: &str) {
    set(name, value, GucSource::PGC_S_DYNAMIC_DEFAULT);
}

fn set(name: &str, value: &str, source: GucSource::Type) {
    let (name, value) = (c_text(name), c_text(value));
    // SAFETY: C strings, copied by the callee. An ERROR becomes an unwinding panic.
    unsafe {
        pg_sys::SetConfigOption(name.as_ptr(), value.as_ptr(), GucContext::PGC_POSTMASTER, source);
    }
}

/// The layout of this server's WAL.
pub fn wal_layout() -> WalLayout {
    // SAFETY: a plain variable, fixed before any library is loaded.
    let bytes = unsafe { pg_sys::wal_segment_size };
    WalLayout {
        segment_bytes: bytes.cast_unsigned(),
    }
}

/// The size of a WAL segment file in bytes.
pub fn wal_segment_bytes() -> u64 {
    u64::from(wal_layout().segment_bytes)
}

/// The configured size of the WAL buffers in bytes. For an automatic size, which is at most one segment, returns one
/// segment.
pub fn wal_buffers_bytes() -> u64 {
    // SAFETY: a plain variable.
    let pages = unsafe { pg_sys::XLOGbuffers };
    match u64::try_from(pages) {
        Ok(pages) if pages > 0 => pages * u64::from(pg_sys::XLOG_BLCKSZ),
        _ => wal_segment_bytes(),
    }
}

/// The data directory.
pub fn data_directory() -> std::path::PathBuf {
    // SAFETY: set by the postmaster before any library is loaded, never changed.
    let path = unsafe { CStr::from_ptr(pg_sys::DataDir) };
    std::path::PathBuf::from(path.to_string_lossy().into_owned())
}

/// Splits a list of SQL identifiers at its commas. Returns `None` if its syntax is invalid.
pub fn split_identifiers(list: &CStr) -> Option<Vec<CString>> {
    let mut text = list.to_bytes_with_nul().to_vec();
    let mut names: *mut pg_sys::List = std::ptr::null_mut();
    // SAFETY: the callee changes the copy in place, and makes a list of C strings within it. An empty list is null.
    unsafe {
        let is_valid = pg_sys::SplitIdentifierString(text.as_mut_ptr().cast(), b',' as _, &raw mut names);
        let length = names.as_ref().map_or(0, |names| names.length as usize);
        let name = |index| CStr::from_ptr((*(*names).elements.add(index)).ptr_value.cast()).to_owned();
        let copies = is_valid.then(|| (0..length).map(name).collect());
        pg_sys::list_free(names);
        copies
    }
}

fn c_text(text: &str) -> CString {
    CString::new(text).expect("settings contain no zero byte")
}

/// Whether a reload has found a value for the setting that only a restart can apply.
pub fn is_restart_pending(name: &str) -> bool {
    let name = std::ffi::CString::new(name).unwrap_or_default();
    // SAFETY: a setting lives at least until a library is loaded.
    let setting = unsafe { super::version::find_setting(&name).as_ref() };
    setting.is_some_and(|setting| setting.status.cast_unsigned() & pg_sys::GUC_PENDING_RESTART != 0)
}
