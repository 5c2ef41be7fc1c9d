//! Ends a WAL segment in which many epochs have started. The nodes need all log of the current one, and so its epochs stay in the history,
//! which every start sends and persists. A database that is mostly started and stopped would collect tens of thousands.

use crate::pg::xlog::wal;
use crate::pg::{config, server};

const EPOCHS_PER_SEGMENT: usize = 64;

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
