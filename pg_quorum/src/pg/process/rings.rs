//! The rings of `io_method = io_uring`.
//!
//! The postmaster opens one for each possible process whenever it creates shared memory, and never closes them
//! (`pgaio_uring_shmem_init`, `method_io_uring.c` 18.6). Every change of role is a crash restart, so it would run out of descriptors.

use std::ffi::c_int;

use pgrx::{pg_guard, pg_sys};

use crate::os::io_uring;
use crate::pg::config;

/// Closes the rings when the postmaster gives up its present shared memory. Called in `shmem_startup_hook`.
pub fn close_with_shared_memory() {
    if config::get("io_method") == "io_uring" {
        // SAFETY: registers a function of the right type. Children forget it.
        unsafe { pg_sys::on_shmem_exit(Some(close), pg_sys::Datum::from(0)) }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn close(_code: c_int, _argument: pg_sys::Datum) {
    // SAFETY: the postmaster only passes the rings on to its children, and their state is in the memory that it gives up.
    if let Err(error) = unsafe { io_uring::close_all() } {
        pgrx::log!("pg_quorum: could not close the io_uring queues: {error}");
    }
}
