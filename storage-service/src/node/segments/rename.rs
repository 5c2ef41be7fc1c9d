//! Changes the volume name in a segment's label.

use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use types::{Renaming, SegmentId, VolumeId};

use super::{Condition, Entry, ListedSegment, Segments};
use crate::node::data_dir::{DataDir, LABEL_FILE, OpenError};
use crate::node::{NoAnswer, VolumeLabel};

/// The label's file after a rename. The label has the new name too, which is all that 0.1.0 reads.
#[derive(Serialize, Deserialize)]
struct RenamedLabel {
    #[serde(flatten)]
    label: VolumeLabel,
    renaming: Renaming,
}

/// Reads a segment's last renaming. Blocks.
pub(super) fn load(dir: &DataDir, segment: SegmentId) -> Option<Renaming> {
    let file: RenamedLabel = dir.read_json(&dir.segment(segment).join(LABEL_FILE))?;
    Some(file.renaming)
}

fn save(dir: &DataDir, volume: VolumeId, segment: SegmentId, renaming: Renaming) -> io::Result<()> {
    let label = VolumeLabel {
        volume,
        name: Some(renaming.name.clone()),
    };
    let json = serde_json::to_vec_pretty(&RenamedLabel { label, renaming })?;
    dir.disk.replace(&dir.segment(segment).join(LABEL_FILE), &json)
}

impl Entry {
    /// Returns the segment under its current name.
    pub(super) fn listed(&self) -> ListedSegment {
        let (mut label, renaming) = (self.label.clone(), self.renaming.lock().clone());
        if let (Some(label), Some(renaming)) = (&mut label, &renaming) {
            label.name = Some(renaming.name.clone());
        }
        ListedSegment {
            segment: self.segment,
            label,
            renaming,
            condition: self.condition(),
        }
    }
}

impl Segments {
    /// Persists a renaming, unless the segment has a later one. It need not be open.
    ///
    /// # Errors
    /// The node has no such segment of this volume, the segment is too new, or the disk fails.
    pub async fn rename(
        self: &Arc<Self>,
        volume: VolumeId,
        segment: SegmentId,
        renaming: Renaming,
    ) -> Result<(), NoAnswer> {
        let (this, entry) = (Arc::clone(self), self.entry(volume, segment)?);
        let rename = move || {
            let _transition = entry.transition.blocking_lock();
            this.check_running()?;
            match (entry.condition(), &entry.label) {
                (Condition::TooNew { why }, _) => Err(this.cannot_open(segment, &OpenError::TooNew(why))),
                (Condition::Removed, _) | (_, None) => Err(this.unknown(segment)),
                _ if entry.renaming.lock().as_ref() >= Some(&renaming) => Ok(()),
                _ => {
                    save(&this.dir, volume, segment, renaming.clone())
                        .map_err(|error| this.disk_failure(&error))?;
                    tracing::info!(node = %this.config.name, %volume, name = %renaming.name, "renamed a volume");
                    *entry.renaming.lock() = Some(renaming);
                    Ok(())
                }
            }
        };
        spawn_blocking(rename).await?
    }
}
