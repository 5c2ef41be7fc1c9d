//! Snapshots: the page store as of one moment, as hard links. A segment is a snapshot and the log from there on.
//!
//! A snapshot holds what a crash at that moment could have left, so it is opened like a store after a restart. It keeps
//! blocks on the disk, but never holds coalescing back.

mod make;

pub use make::Snapshot;
