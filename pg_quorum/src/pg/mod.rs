//! Calls into PostgreSQL and the kernel. Each file is a thin wrapper with a safe face.
//!
//! [`version`] is the module of the major version that the library is built for. All of these modules have the same items, and
//! no other code depends on the version. `since17` has what 17 and 18 have in common.
#![allow(unsafe_code)] // calls into PostgreSQL and the C library

pub mod buffers;
pub mod cache_files;
pub mod clock;
pub mod config;
pub mod control_file;
pub mod disks;
pub mod elf;
pub mod eventfd;
pub mod fork;
pub mod free_space;
pub mod futex;
pub mod interrupts;
pub mod layouts;
pub mod left_buffers;
pub mod light_checkpoint;
pub mod listeners;
pub mod locks;
pub mod md;
pub mod md_files;
pub mod minor_release;
pub mod nodes;
pub mod patch;
pub mod postmaster_death;
pub mod presence_file;
pub mod prewarm;
pub mod redo;
pub mod report;
pub mod run_queue;
pub mod sequences;
pub mod server;
pub mod session_signal;
pub mod shmem;
pub mod standby;
pub mod syncrep;
pub mod transactions;
pub mod wait_event;
pub mod wal;
pub mod wal_buffers;
pub mod worker;
pub mod write_out;

#[cfg(any(feature = "pg17", feature = "pg18"))]
mod since17;
#[cfg(feature = "pg15")]
pub mod v15;
#[cfg(feature = "pg17")]
pub mod v17;
#[cfg(feature = "pg18")]
pub mod v18;

#[cfg(feature = "pg15")]
pub use v15 as version;
#[cfg(feature = "pg17")]
pub use v17 as version;
#[cfg(feature = "pg18")]
pub use v18 as version;
pub use version::MAJOR;
