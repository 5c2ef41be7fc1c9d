//! Taking a segment out of service, and what is known about it while it is closed. These functions block.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorum::Refused;
use quorum::catch_up::Progress;
use quorum::follow::SavedBound;
use quorum::quota::Quota;
use quorum::segment::{SegmentMachine, SegmentMeta};
use quorum::slots::SlotsVersion;
use quorum::values::{DatabaseRecord, ValueName};
use types::NodeName;

use super::{MetaFile, MetaFileError, Peer, Segment, SlotsFile, ValueFile};
use crate::derived::ScrubProgress;
use crate::disk::Disk;

/// What a segment's directory shows without opening log and page store.
#[derive(Debug)]
pub struct ClosedSegment {
    pub meta: SegmentMeta,
    /// `None` if the file of the slots is damaged.
    pub slots_version: Option<SlotsVersion>,
    pub record: Option<DatabaseRecord>,
    pub quota: Option<Quota>,
    pub loss_bound: SavedBound,
    pub scrub: ScrubProgress,
    pub log_bytes: u64,
    pub page_store_bytes: u64,
}

/// The reports that a segment has received from its peers. They are kept while it is closed, because they reveal a peer
/// whose directory was rolled back.
#[derive(Default)]
pub struct PeerReports(Vec<Peer>);

impl ClosedSegment {
    /// Reads a segment's directory. Changes nothing.
    ///
    /// # Errors
    /// The metadata cannot be read, or is another node's.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path, node: &NodeName) -> Result<ClosedSegment, MetaFileError> {
        Ok(ClosedSegment {
            meta: MetaFile::load(&**disk, dir, node)?.0,
            slots_version: SlotsFile::open(Arc::clone(disk), dir)
                .saved()
                .map(|saved| saved.version),
            record: ValueFile::open(Arc::clone(disk), dir, ValueName::Database).record(),
            quota: ValueFile::open(Arc::clone(disk), dir, ValueName::Quota).quota(),
            loss_bound: ValueFile::open(Arc::clone(disk), dir, ValueName::LossBound).loss_bound(),
            scrub: ScrubProgress::load(&dir.join("derived")),
            log_bytes: bytes_below(&dir.join("log")),
            page_store_bytes: bytes_below(&dir.join("derived")),
        })
    }

    /// Returns how far a peer could catch up from this segment, according to its metadata. Peers pull only durable log.
    pub fn progress(&self) -> Progress {
        Progress {
            epoch: self.meta.started(),
            scl: self.meta.scl.min(self.meta.vdl),
        }
    }
}

/// Returns the disk space of the files below a directory, as far as they can be listed.
fn bytes_below(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

impl Segment {
    /// Releases what a stopped segment does not need. Returns the reports to pass to [`Segment::restore_reports`].
    pub fn release(&self) -> PeerReports {
        self.meta.free_reserve();
        // After a failure, the next opening does it.
        drop(self.log.cut_unused_tail());
        PeerReports(std::mem::take(&mut self.peers.lock()))
    }

    /// Restores the reports that the segment had when it was closed.
    pub fn restore_reports(&self, reports: PeerReports) {
        *self.peers.lock() = reports.0;
    }

    /// Stops voting for good and ends the writer's stream, if `check` agrees. No promise and no change of membership comes
    /// between the two.
    ///
    /// # Errors
    /// The refusal of `check`.
    pub fn resign(
        &self,
        check: impl FnOnce(&SegmentMachine) -> Result<(), Box<Refused>>,
    ) -> Result<(), Box<Refused>> {
        let _control = self.control.lock();
        let mut guarded = self.lock_when_settled();
        check(&guarded.machine)?;
        guarded
            .machine
            .set_damaged("it is being removed from its node".to_owned());
        drop(guarded);
        self.wake_all();
        Ok(())
    }
}
