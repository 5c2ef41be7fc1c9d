//! Gives free memory back to the kernel.
//!
//! glibc keeps what a thread has freed in that thread's arena, where other threads do not find it (mallopt(3)). After a bulk
//! load, that was more than twice the memory in use.

/// Releases the free pages of all arenas (malloc_trim(3)). Blocks for some milliseconds, so call it after much was freed.
pub fn release_free() {
    // SAFETY: it takes the allocator's own locks, and touches no memory that is in use.
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code)]
    unsafe {
        libc::malloc_trim(0);
    }
}
