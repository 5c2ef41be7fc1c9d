//! Calls into the kernel and the C library. Each file is a thin wrapper with a safe face.
//!
//! This is the bottom layer: it imports neither pgrx nor another part of this crate.
#![allow(unsafe_code)] // calls into the C library

pub mod child;
pub mod clock;
pub mod disk;
pub mod elf;
pub mod eventfd;
pub mod futex;
pub mod io_uring;
pub mod kernel;
pub mod libraries;
pub mod patch;
pub mod socket;
pub mod socket_owner;
pub mod thread;
