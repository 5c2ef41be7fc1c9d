//! The extension's block of PostgreSQL's shared memory.

use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

use pgrx::pg_sys;

use super::{ClientSlot, PageSlots, SharedState};
use crate::settings::page_threads;

const NAME: &std::ffi::CStr = c"pg_quorum";
const CLIENTS_NAME: &std::ffi::CStr = c"pg_quorum clients";
const POOLS_NAME: &std::ffi::CStr = c"pg_quorum page requests";

static STATE: AtomicPtr<SharedState> = AtomicPtr::new(null_mut());
static PAGE_POOLS: AtomicPtr<PageSlots> = AtomicPtr::new(null_mut());
static CLIENT_SLOTS: AtomicPtr<ClientSlot> = AtomicPtr::new(null_mut());

/// Requests the space for the block. Called in `shmem_request_hook`.
pub fn request() {
    let arrays = max_children() * size_of::<ClientSlot>() + page_threads() * size_of::<PageSlots>();
    // SAFETY: called in the postmaster from shmem_request_hook, the place for it.
    unsafe { pg_sys::RequestAddinShmemSpace(size_of::<SharedState>() + arrays) }
}

/// Creates the block, all zeros. Called in `shmem_startup_hook`: at the postmaster's start, and at each crash restart,
/// when the old block is gone.
///
/// The zeros are the kernel's: each start gets a new segment (`PGSharedMemoryCreate`, sysv_shmem.c 15.18), of which no byte is handed
/// out twice (`ShmemAllocRaw`, shmem.c). Writing them again would fault in the 16 MB of each pool of page slots before anything needs them.
pub fn create() {
    let mut found = false;
    // SAFETY: shmem_startup_hook runs in the postmaster with shared memory in place. The block is
    // cache-line aligned (ShmemAlloc), SharedState needs no more (asserted below) and consists of atomics
    // and plain padding, for which the kernel's zeros are valid.
    let state = unsafe { pg_sys::ShmemInitStruct(NAME.as_ptr(), size_of::<SharedState>(), &raw mut found) };
    STATE.store(state.cast(), Ordering::Release);
    let bytes = max_children() * size_of::<ClientSlot>();
    // SAFETY: the same, for an array of atomics.
    let slots = unsafe { pg_sys::ShmemInitStruct(CLIENTS_NAME.as_ptr(), bytes, &raw mut found) };
    CLIENT_SLOTS.store(slots.cast(), Ordering::Release);
    let bytes = page_threads() * size_of::<PageSlots>();
    // SAFETY: the same.
    let pools = unsafe { pg_sys::ShmemInitStruct(POOLS_NAME.as_ptr(), bytes, &raw mut found) };
    PAGE_POOLS.store(pools.cast(), Ordering::Release);
}

fn max_children() -> usize {
    // SAFETY: returns a number that is fixed before `shmem_request_hook` runs.
    unsafe { pg_sys::MaxLivePostmasterChildren() as usize }
}

/// One slot for each possible child of the postmaster.
pub fn client_slots() -> &'static [ClientSlot] {
    let slots = CLIENT_SLOTS.load(Ordering::Acquire);
    assert!(!slots.is_null(), "pg_quorum's shared memory is set up");
    // SAFETY: `create` has allocated this many. They live as long as the block, see `state`.
    unsafe { std::slice::from_raw_parts(slots, max_children()) }
}

/// One pool for each page thread. There is none if shared memory was never set up.
pub fn page_pools() -> &'static [PageSlots] {
    let pools = PAGE_POOLS.load(Ordering::Acquire);
    if pools.is_null() {
        return &[];
    }
    // SAFETY: `create` has allocated this many, a number that never changes. They live as long as the block, see `state`.
    unsafe { std::slice::from_raw_parts(pools, page_threads()) }
}

const _: () = assert!(align_of::<SharedState>() <= 128 && align_of::<PageSlots>() <= 128);

/// The block, or `None` if shared memory was never set up (`postgres -C`, single-user tools).
pub fn state() -> Option<&'static SharedState> {
    // SAFETY: set by `create` to a block that lives as long as the server's shared memory; children inherit the mapping
    // and the pointer. The postmaster replaces it at a crash restart and keeps no reference beyond that.
    unsafe { STATE.load(Ordering::Acquire).as_ref() }
}
