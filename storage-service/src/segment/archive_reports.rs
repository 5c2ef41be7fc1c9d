//! The members' reports on the archive, which travel with the gossip.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::{ArchiveReport, Lsn, SegmentId};

use super::Segment;

/// How long a peer's report counts. It is longer than a round of gossip in which a peer does not answer.
pub const REPORT_LIFE: Duration = Duration::from_secs(3);

/// This segment's report, and the recent ones of its peers.
#[derive(Default)]
pub struct ArchiveReports {
    is_exempt: AtomicBool,
    /// Set while gossip leaves out rounds. Reports do not age meanwhile.
    is_resting: AtomicBool,
    own: Mutex<Option<ArchiveReport>>,
    peers: Mutex<BTreeMap<SegmentId, (Instant, ArchiveReport)>>,
}

impl ArchiveReports {
    /// Returns `None` if the segment is not archived.
    pub fn own(&self) -> Option<ArchiveReport> {
        self.own.lock().clone().filter(|_| !self.is_exempt())
    }

    /// Whether the volume was created to have no archive. A new member learns that from its peers.
    pub fn is_exempt(&self) -> bool {
        self.is_exempt.load(Ordering::Relaxed)
    }

    pub fn exempt(&self) {
        self.is_exempt.store(true, Ordering::Relaxed);
    }

    pub fn publish(&self, report: ArchiveReport) {
        *self.own.lock() = Some(report);
    }

    pub(super) fn receive(&self, peer: SegmentId, report: ArchiveReport) {
        self.peers.lock().insert(peer, (Instant::now(), report));
    }

    pub(super) fn set_resting(&self, is_resting: bool) {
        let mut peers = self.peers.lock();
        if self.is_resting.swap(is_resting, Ordering::Relaxed) {
            peers
                .values_mut()
                .for_each(|(received, _)| *received = Instant::now());
        }
    }

    /// Returns the recent reports of the peers that use the archive at `url`.
    pub fn of_peers(&self, url: &str) -> BTreeMap<SegmentId, ArchiveReport> {
        let mut peers = self.peers.lock();
        let is_recent = |at: &Instant| self.is_resting.load(Ordering::Relaxed) || at.elapsed() < REPORT_LIFE;
        peers.retain(|_, (received, report)| is_recent(received) && report.url == url);
        peers
            .iter()
            .map(|(peer, (_, report))| (*peer, report.clone()))
            .collect()
    }
}

impl Segment {
    /// Returns the start of the first WAL segment that is not archived as a whole.
    pub(super) fn needed_by_archive(&self) -> Lsn {
        let base = self.with_machine(|machine| machine.meta().base);
        self.archive.own().zip(base).map_or(Lsn::MAX, |(report, base)| {
            base.facts.wal_segment(report.summary.archived_lsn).start
        })
    }
}
