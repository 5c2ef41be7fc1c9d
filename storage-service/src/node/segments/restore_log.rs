//! Writes archived WAL into the log of a segment that is being restored.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};

use archive::{ArchiveError, Identity, VolumeArchive};
use quorum::fork::archived_history;
use tokio::task::block_in_place;
use types::{Epoch, Lsn, SegmentId};
use wal::WalLayout;

use super::Segments;
use crate::log::{AppendBatch, Appended, HotLog, OpenLog};
use crate::segment::Segment;

/// A log without a segment. Its thread ends when it is dropped.
pub(super) struct RestoredLog {
    log: Arc<HotLog>,
    epoch: Epoch,
    end: Lsn,
}

impl RestoredLog {
    /// Opens the log for `range` in a segment's directory. It keeps what an earlier attempt has written of it. Blocks.
    pub fn open(
        node: &Segments,
        dir: &Path,
        segment: SegmentId,
        original: &Identity,
        range: Range<Lsn>,
    ) -> io::Result<RestoredLog> {
        let ((epoch, history), layout) = (
            archived_history(original.volume, original.base),
            WalLayout::new(&original.facts),
        );
        let (log, found) = HotLog::open(OpenLog {
            disk: Arc::clone(node.disk()),
            dir: dir.join("log"),
            segment,
            history: history.clone(),
            layout: Some(layout),
            settings: node.config.log,
        })
        .map_err(io::Error::other)?;
        if found.damage.is_some()
            || !log.holes().is_empty()
            || found.begin != range.start
            || found.scl > range.end
        {
            log.begin_at(range.start, layout, history)?;
        }
        log.run("restore", Weak::<Segment>::new())?;
        Ok(RestoredLog {
            log,
            epoch,
            end: range.end,
        })
    }

    /// Appends and syncs the records that are missing.
    pub async fn fill(
        self,
        archive: &VolumeArchive,
        progress: &(dyn Fn(Lsn) + Sync),
    ) -> Result<(), ArchiveError> {
        let unwritable = || io::Error::other("could not write the log: the disk is full or has failed");
        let (inventory, mut previous_end) = (archive.inventory().await?, self.log.scl());
        let mut reader = archive.records(&inventory, previous_end..self.end);
        while let Some(run) = reader.next_run().await? {
            let end = run.places().last().map_or(previous_end, |last| last.end);
            let records = run
                .iter()
                .map(|(_, _, record)| record)
                .collect::<Vec<_>>()
                .concat()
                .into();
            match self.log.append(AppendBatch {
                epoch: self.epoch,
                previous_end,
                end,
                gaps: Vec::new(),
                records,
                vdl: previous_end,
            }) {
                Appended::Queued { .. } => previous_end = end,
                Appended::Malformed(why) => return Err(io::Error::other(why).into()),
                Appended::Known | Appended::Gap | Appended::Unwritable => return Err(unwritable().into()),
            }
            if self.log.is_full() {
                block_in_place(|| self.log.drain());
            }
            progress(end);
        }
        if previous_end != self.end {
            return Err(ArchiveError::Settings(format!("no record ends at {}", self.end)));
        }
        if block_in_place(|| self.log.drain()) != self.end {
            return Err(unwritable().into());
        }
        Ok(())
    }
}

impl Drop for RestoredLog {
    fn drop(&mut self) {
        block_in_place(|| self.log.stop());
    }
}
