//! Ends WAL segments that would make starts slow.

use crate::pg::xlog::wal;
use crate::pg::{config, server};
use crate::settings;

const EPOCHS_PER_SEGMENT: usize = 64;
const MAX_BYTES_AT_WAKE: u64 = 1 << 20;

/// An attach fetches the last segment from its beginning. This keeps that part short. Called during a clean stop.
pub fn switch_before_hibernation() {
    if settings::hibernate_cache() && wal::inserted_end().0 % config::wal_segment_bytes() > MAX_BYTES_AT_WAKE
    {
        wal::switch_segment();
    }
}

/// Ends a segment in which many epochs have started. The nodes need all log of the current one, and so its epochs stay in the history,
/// which every start sends and persists. A database that is mostly started and stopped would collect tens of thousands.
pub fn switch_if_due() {
    let Ok(Some(attachment)) = pgdata::load_attachment(&server::data_directory()) else {
        return;
    };
    let segment = |lsn: types::Lsn| lsn.0 / config::wal_segment_bytes();
    let earlier = attachment.history.entries().iter().nth_back(EPOCHS_PER_SEGMENT);
    if earlier.is_some_and(|entry| segment(entry.start_lsn) == segment(wal::inserted_end())) {
        wal::switch_segment();
    }
}
