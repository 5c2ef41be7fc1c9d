//! The version of the running kernel.

use std::ffi::CStr;

/// Whether `syncfs` reports failed writes, as it does since Linux 5.8.
pub fn reports_lost_writes() -> bool {
    // SAFETY: the struct is valid as zeros, and `uname` leaves C strings in it.
    let release = unsafe {
        let mut names: libc::utsname = std::mem::zeroed();
        libc::uname(&raw mut names);
        CStr::from_ptr(names.release.as_ptr())
            .to_string_lossy()
            .into_owned()
    };
    let numbers = release.split(|letter: char| !letter.is_ascii_digit());
    numbers.map_while(|number| number.parse::<u32>().ok()).ge([5, 8])
}
