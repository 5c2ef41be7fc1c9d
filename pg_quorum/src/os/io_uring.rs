//! The `io_uring` instances of this process.

use std::fs;
use std::io;

use super::patch::parse_mapping;

/// A ring's name in `/proc/self/fd` and `/proc/self/maps`.
const NAME: &str = "anon_inode:[io_uring]";

/// Closes all rings. Those whose memory the kernel has provided, as always before Linux 6.5, are also unmapped.
///
/// # Errors
/// `/proc` cannot be read.
///
/// # Safety
/// Nothing may use any of the rings again.
pub unsafe fn close_all() -> io::Result<()> {
    for entry in fs::read_dir("/proc/self/fd")? {
        let entry = entry?;
        if entry
            .path()
            .read_link()
            .is_ok_and(|target| target.as_os_str() == NAME)
            && let Ok(descriptor) = entry.file_name().to_string_lossy().parse()
        {
            // SAFETY: guaranteed by the caller.
            unsafe { libc::close(descriptor) };
        }
    }
    let maps = fs::read_to_string("/proc/self/maps")?;
    for (range, _) in maps
        .lines()
        .filter(|line| line.ends_with(NAME))
        .filter_map(parse_mapping)
    {
        // SAFETY: guaranteed by the caller.
        unsafe { libc::munmap(range.start as *mut libc::c_void, range.len()) };
    }
    Ok(())
}

#[cfg(test)]
mod needs_io_uring {
    use super::*;

    #[test]
    fn a_ring_loses_its_descriptor_and_its_mapping_and_other_files_stay_open() {
        let other = tempfile::tempfile().unwrap();
        let mut parameters = [0_u64; 15];
        // SAFETY: `io_uring_params` has 120 bytes.
        let ring = unsafe { libc::syscall(libc::SYS_io_uring_setup, 4, parameters.as_mut_ptr()) };
        assert!(ring >= 0, "io_uring_setup: {}", io::Error::last_os_error());
        let ring = i32::try_from(ring).unwrap();
        // SAFETY: a new mapping, which is never read.
        unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                4096,
                libc::PROT_READ,
                libc::MAP_SHARED,
                ring,
                0,
            )
        };
        let is_mapped = || fs::read_to_string("/proc/self/maps").unwrap().contains(NAME);
        let is_open =
            || fs::read_link(format!("/proc/self/fd/{ring}")).is_ok_and(|target| target.as_os_str() == NAME);
        assert!(is_open() && is_mapped());
        // SAFETY: no other test has a ring.
        unsafe { close_all() }.unwrap();
        assert!(!is_open() && !is_mapped());
        other.sync_all().unwrap();
    }
}
