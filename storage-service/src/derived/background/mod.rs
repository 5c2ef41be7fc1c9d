//! What runs on threads of its own: the log becomes index and overlay, these become stored pages, and what was dropped goes.

pub mod cleanup;
pub mod coalesce;
pub mod copy_database;
pub mod ingest;
mod narrow;
mod past;
mod thread;

pub use thread::{lower_priority, spawn};
