//! What runs on threads of its own: the log becomes index and overlay, these become stored pages, and what was dropped goes.

mod chains;
pub mod cleanup;
pub mod coalesce;
pub mod copy_database;
mod duty_cycle;
pub mod ingest;
mod narrow;
mod past;
pub mod reclaim;
mod thread;
mod versions;
mod write_pages;

pub use thread::{lower_priority, spawn};
