//! Keeps the workers with `BGW_NEVER_RESTART` of preloaded libraries through changes of role.
//!
//! A crash restart forgets them, even those that have never run (`ResetBackgroundWorkerCrashTimes`, bgworker.c 15.18). After a change
//! of role they are registered again, as at a start. After a real crash they are not, because one of them may have caused it.

use std::cell::{Cell, OnceCell};
use std::ffi::{CStr, c_int};

use pgrx::pg_sys::{self, BackgroundWorker};

/// `BackgroundWorkerArray` (bgworker.c 15.18).
#[repr(C)]
struct WorkerArray {
    total_slots: c_int,
    parallel_counts: [u32; 2],
    slots: [WorkerSlot; 0],
}

/// `BackgroundWorkerSlot`.
#[repr(C)]
struct WorkerSlot {
    in_use: bool,
    terminate: bool,
    pid: libc::pid_t,
    generation: u64,
    worker: BackgroundWorker,
}

unsafe extern "C" {
    fn BackgroundWorkerShmemSize() -> usize;
}

// The postmaster sets these, and its children inherit them.
thread_local! {
    static PRELOADED: OnceCell<Vec<BackgroundWorker>> = const { OnceCell::new() };
    static WAS_REPLICA: Cell<Option<bool>> = const { Cell::new(None) };
    static HAS_ROLE_CHANGED: Cell<bool> = const { Cell::new(false) };
}

/// Called by the postmaster after each attach.
pub fn note_role(is_replica: bool) {
    PRELOADED.with(|workers| {
        workers.get_or_init(registered);
    });
    HAS_ROLE_CHANGED.set(WAS_REPLICA.replace(Some(is_replica)) == Some(!is_replica));
}

fn registered() -> Vec<BackgroundWorker> {
    // SAFETY: the array exists, its size confirms the layout, and no other process is running.
    unsafe {
        let count = usize::try_from(pg_sys::max_worker_processes).unwrap_or(0);
        let bytes = size_of::<WorkerArray>() + count * size_of::<WorkerSlot>();
        if bytes != BackgroundWorkerShmemSize() {
            pgrx::warning!(
                "pg_quorum: with this build of PostgreSQL, workers that are never restarted do not run after a failover"
            );
            return Vec::new();
        }
        let mut is_found = false;
        let array = pg_sys::ShmemInitStruct(c"Background Worker Data".as_ptr(), bytes, &raw mut is_found)
            .cast::<WorkerArray>();
        let slots = std::slice::from_raw_parts((&raw const (*array).slots).cast::<WorkerSlot>(), count);
        let workers = slots.iter().filter(|slot| slot.in_use).map(|slot| slot.worker);
        workers
            .filter(|worker| worker.bgw_restart_time == pg_sys::BGW_NEVER_RESTART)
            .collect()
    }
}

/// Registers the workers again if the role has changed. One child of the postmaster must call this once after each attach.
pub fn revive() {
    if !HAS_ROLE_CHANGED.get() {
        return;
    }
    for mut worker in PRELOADED
        .with(|workers| workers.get().cloned())
        .unwrap_or_default()
    {
        // SAFETY: a description that PostgreSQL has accepted before, with a C string as its name.
        unsafe {
            if !pg_sys::RegisterDynamicBackgroundWorker(&raw mut worker, std::ptr::null_mut()) {
                let name = CStr::from_ptr(worker.bgw_name.as_ptr()).to_string_lossy();
                pgrx::warning!(
                    "pg_quorum: could not start the worker \"{name}\": raise max_worker_processes"
                );
            }
        }
    }
}
