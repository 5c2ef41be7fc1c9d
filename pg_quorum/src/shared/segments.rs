//! The rows of `quorum.segments`, one for each segment. The link worker writes them, SQL reads them.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use client::{CopyProgress, LaneState};
use serde::{Deserialize, Serialize};
use types::{ArchiveReport, AzName, Lsn, Membership, SegmentId, Share, Way};

use super::text::SharedText;

/// Three holders for each of 16 shares, and a successor for each of them.
pub const MAX_SEGMENTS: usize = 2 * 3 * 16;
/// A host name of 253 bytes, a colon, and a port.
const MAX_ADDRESS_BYTES: usize = 259;

#[derive(Debug)]
pub struct SharedSegments {
    /// The current activity of healing. Empty if there is nothing to do.
    pub healing: SharedText<512>,
    /// The members' report on the archive, as JSON.
    archive: SharedText<8192>,
    /// The rows of `quorum.shares`, as JSON.
    shares: SharedText<32768>,
    count: AtomicU32,
    rows: [SharedSegment; MAX_SEGMENTS],
}

#[derive(Debug)]
struct SharedSegment {
    node: SharedText<64>,
    az: SharedText<64>,
    address: SharedText<MAX_ADDRESS_BYTES>,
    segment: SharedText<40>,
    state: SharedText<32>,
    message: SharedText<256>,
    epoch: AtomicU64,
    scl: AtomicU64,
    append_p50_us: AtomicU64,
    append_p99_us: AtomicU64,
    pages_served: AtomicU64,
    way: SharedText<8>,
    lacks_pages: AtomicBool,
    copied_bytes: AtomicU64,
    copy_bytes: AtomicU64,
}

/// One segment as the link worker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentStatus {
    pub node: String,
    pub az: String,
    pub address: String,
    pub segment: String,
    /// The state of its link: `streaming`, `catching up`, `stalled`, …
    pub state: String,
    /// Why it does not stream.
    pub message: String,
    pub epoch: u64,
    pub scl: Lsn,
    pub append_p50_us: u64,
    pub append_p99_us: u64,
    /// Pages that this server has got from the segment.
    pub pages_served: u64,
    /// `stays`, `leaves` or `joins`. Empty on a replica.
    pub way: String,
    /// Set while the segment has no pages.
    pub copy: Option<CopyProgress>,
}

/// One share as its holders report it. Holders have the names of their nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShareReport {
    pub share: Share,
    pub holders: Vec<String>,
    pub serving: Vec<String>,
    pub zones: usize,
    pub bytes: u64,
}

impl SegmentStatus {
    /// Whether the segment leaves, joins, does not vote or has no pages.
    pub fn needs_healing(&self) -> bool {
        self.way != Way::Stays.name() || self.state != LaneState::Streaming.to_string() || self.copy.is_some()
    }
}

impl SharedSegments {
    /// Publishes everything in the reports except the pages served.
    pub fn publish(&self, reports: &[SegmentStatus]) {
        let reports = &reports[..reports.len().min(MAX_SEGMENTS)];
        for (row, report) in self.rows.iter().zip(reports) {
            row.node.set(&report.node);
            row.az.set(&report.az);
            row.address.set(&report.address);
            row.segment.set(&report.segment);
            row.state.set(&report.state);
            row.message.set(&report.message);
            row.way.set(&report.way);
            let copy = report.copy.unwrap_or_default();
            row.lacks_pages.store(report.copy.is_some(), Ordering::Relaxed);
            row.copied_bytes.store(copy.copied_bytes, Ordering::Relaxed);
            row.copy_bytes.store(copy.total_bytes, Ordering::Relaxed);
            row.epoch.store(report.epoch, Ordering::Relaxed);
            row.scl.store(report.scl.0, Ordering::Relaxed);
            row.append_p50_us.store(report.append_p50_us, Ordering::Relaxed);
            row.append_p99_us.store(report.append_p99_us, Ordering::Relaxed);
        }
        self.count
            .store(u32::try_from(reports.len()).unwrap_or(0), Ordering::Release);
    }

    /// Publishes how many pages each segment has served, in the order of the reports. Called on another thread than the
    /// rest.
    pub fn publish_pages_served(&self, pages: impl Iterator<Item = u64>) {
        for (row, pages) in self.rows.iter().zip(pages) {
            row.pages_served.store(pages, Ordering::Relaxed);
        }
    }

    /// Notes in `membership` where the link worker last found the members.
    pub fn locate(&self, membership: &mut Membership) {
        for report in self.reports() {
            if let Ok(segment) = report.segment.parse() {
                membership.found(SegmentId(segment), &AzName(report.az), &report.address);
            }
        }
    }

    pub fn publish_archive(&self, report: Option<&ArchiveReport>) {
        self.archive
            .set(&serde_json::to_string(&report).unwrap_or_default());
    }

    pub fn archive(&self) -> Option<ArchiveReport> {
        serde_json::from_str(&self.archive.get()).ok()
    }

    pub fn publish_shares(&self, reports: &[ShareReport]) {
        self.shares
            .set(&serde_json::to_string(reports).unwrap_or_default());
    }

    pub fn shares(&self) -> Vec<ShareReport> {
        serde_json::from_str(&self.shares.get()).unwrap_or_default()
    }

    pub fn reports(&self) -> Vec<SegmentStatus> {
        let count = (self.count.load(Ordering::Acquire) as usize).min(MAX_SEGMENTS);
        self.rows[..count].iter().map(SharedSegment::report).collect()
    }
}

impl SharedSegment {
    fn report(&self) -> SegmentStatus {
        SegmentStatus {
            node: self.node.get(),
            az: self.az.get(),
            address: self.address.get(),
            segment: self.segment.get(),
            state: self.state.get(),
            message: self.message.get(),
            way: self.way.get(),
            copy: self.lacks_pages.load(Ordering::Relaxed).then(|| CopyProgress {
                copied_bytes: self.copied_bytes.load(Ordering::Relaxed),
                total_bytes: self.copy_bytes.load(Ordering::Relaxed),
            }),
            epoch: self.epoch.load(Ordering::Relaxed),
            scl: Lsn(self.scl.load(Ordering::Relaxed)),
            append_p50_us: self.append_p50_us.load(Ordering::Relaxed),
            append_p99_us: self.append_p99_us.load(Ordering::Relaxed),
            pages_served: self.pages_served.load(Ordering::Relaxed),
        }
    }
}
