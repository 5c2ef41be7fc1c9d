//! The link's status as SQL shows it.

use std::sync::atomic::Ordering;

use client::{Attachment, HealingProgress, SegmentStats};

use crate::shared::{SegmentStatus, SharedState};

/// Copies the appender's view into shared memory.
pub fn publish(
    state: &SharedState,
    attachment: &Attachment,
    stats: &[SegmentStats],
    healing: &HealingProgress,
) {
    let counters = &state.counters;
    counters.messages_sent.store(
        stats.iter().map(|segment| segment.messages).sum(),
        Ordering::Relaxed,
    );
    counters
        .bytes_sent
        .store(stats.iter().map(|segment| segment.bytes).sum(), Ordering::Relaxed);
    let reports: Vec<SegmentStatus> = stats
        .iter()
        .map(|segment| SegmentStatus {
            node: segment.member.node.to_string(),
            az: segment.member.az.to_string(),
            address: segment.member.address.clone(),
            segment: segment.member.segment.to_string(),
            state: segment.state.to_string(),
            message: segment.message.clone(),
            epoch: attachment.epoch.number,
            scl: segment.scl,
            append_p50_us: segment.append.p50_us,
            append_p99_us: segment.append.p99_us,
            pages_served: 0,
            way: segment.member.way.name().to_owned(),
            copy: healing.copies.get(&segment.member.segment).copied(),
        })
        .collect();
    state.segments.publish(&reports);
    state.segments.healing.set(&healing.activity);
}
