//! Tells the access rules of the database records that the segments have on disk, or have copied from their peers.

use std::time::Duration;

use quorum::values::ValueName;

use super::{Condition, Segments};
use crate::access::Access;

const INTERVAL: Duration = Duration::from_secs(5);

pub fn note_all(segments: &Segments, access: &Access) {
    for listed in segments.list() {
        let record = match &listed.condition {
            Condition::Open(open) => open.segment.value_file(ValueName::Database).record(),
            Condition::Closed(closed) => closed.record.clone(),
            _ => None,
        };
        if let (Some(volume), Some(record)) = (listed.volume(), record) {
            access.generations.note(volume, &record);
        }
    }
}

/// Runs forever.
pub async fn keep_noting(segments: &Segments, access: &Access) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        note_all(segments, access);
    }
}
