//! The heavyweight locks of this process (`lock.c`, 15.18).

use std::mem::offset_of;

use pgrx::pg_sys::{self, LWLockMode, LockTagType, PROCLOCK};

use crate::pg::version::ListLink;

/// Whether this process holds the lock for extending some relation, or awaits it and so may get it at any moment. The server itself
/// tracks that only in builds with assertions. The caller must hold no lightweight lock.
pub fn holds_or_awaits_extension_lock() -> bool {
    // SAFETY: the caller holds no lock of a partition.
    (0..pg_sys::NUM_LOCK_PARTITIONS as usize).any(|partition| unsafe { lists_extension_lock(partition) })
}

/// # Safety
/// The caller must not hold the partition's lock.
unsafe fn lists_extension_lock(partition: usize) -> bool {
    // SAFETY: the list is circular, its elements are PROCLOCKs linked by procLink, and the partition's lock keeps it unchanged.
    // Others add only locks on relations to it, so it may be seen as empty without the lock, as in `LockReleaseAll`.
    unsafe {
        if pg_sys::MyProc.is_null() {
            return false;
        }
        let list = (&raw mut (*pg_sys::MyProc).myProcLocks[partition]).cast::<ListLink>();
        let is_end = |element: *mut ListLink| element == list || element.is_null();
        if is_end((&raw const (*list).next).read_volatile()) {
            return false;
        }
        let index = pg_sys::LOCK_MANAGER_LWLOCK_OFFSET as usize + partition;
        let lock = &raw mut (*pg_sys::MainLWLockArray.add(index)).lock;
        pg_sys::LWLockAcquire(lock, LWLockMode::LW_SHARED);
        let next = |element: &*mut ListLink| Some((**element).next).filter(|next| !is_end(*next));
        let is_listed = std::iter::successors(next(&list), next)
            .map(|element| {
                &*element
                    .byte_sub(offset_of!(PROCLOCK, procLink))
                    .cast::<PROCLOCK>()
            })
            .any(|held| {
                let kind = u32::from((*held.tag.myLock).tag.locktag_type);
                kind == LockTagType::LOCKTAG_RELATION_EXTEND
            });
        pg_sys::LWLockRelease(lock);
        is_listed
    }
}
