//! The postmaster, its helpers and its background workers.

pub mod exit;
pub mod fork;
pub mod listeners;
pub mod one_shot_workers;
pub mod postmaster_death;
pub mod rings;
pub mod worker;
