//! Calls into PostgreSQL and the kernel. Each file is a thin wrapper with a safe face.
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
pub mod md15;
pub mod md_files;
pub mod nodes;
pub mod patch;
pub mod postmaster_death;
pub mod presence_file;
pub mod prewarm;
pub mod redo;
pub mod report;
pub mod sequences;
pub mod server;
pub mod session_signal;
pub mod shmem;
pub mod standby;
pub mod syncrep;
pub mod transactions;
pub mod wait_event;
pub mod wal;
pub mod worker;

/// The major version that this library is built for.
pub const MAJOR: types::PgMajor = types::PgMajor::V15;
