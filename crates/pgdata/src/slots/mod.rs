//! Replication slots in a data directory.
//!
//! ```text
//! pg_replslot/NAME/state               part of the saved slot
//! pg_logical/snapshots/HIGH-LOW.snap   part of each saved slot whose decoding may start from it
//! pg_logical/mappings/map-…            rebuilt from the WAL
//! ```

mod files;
mod mappings;

pub use files::{is_slot_name, read_slot, read_slots, write_slots};
pub(crate) use mappings::for_each_mapping;
pub use mappings::rebuild_mappings;

/// The directory that has a subdirectory for each slot.
pub const SLOTS_DIRECTORY: &str = "pg_replslot";
pub(crate) const SNAPSHOTS_DIRECTORY: &str = "pg_logical/snapshots";
pub(crate) const MAPPINGS_DIRECTORY: &str = "pg_logical/mappings";
