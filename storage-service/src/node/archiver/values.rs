//! Uploads the volume's configuration and statistics: when they change, and before the first WAL that this member archives.

use archive::{ArchiveError, VolumeArchive};
use quorum::values::{ValueName, ValueVersion};
use tokio::task::block_in_place;
use uuid::Uuid;

use super::Member;
use crate::node::copy_values::{OwnVersions, own_versions};
use crate::segment::Segment;

/// The versions as of this member's last upload, or else as of the start of its task.
pub(super) struct NotedValues {
    versions: OwnVersions,
    /// The archive that is known to have them.
    archive: Option<Uuid>,
}

/// Leaves out the working set, which is only a hint and may change every minute.
pub(super) fn archived_versions(segment: &Segment) -> OwnVersions {
    let mut versions = own_versions(segment);
    versions[ValueName::WorkingSet as usize] = None;
    versions
}

impl Member {
    pub(super) fn note_values(&self) -> NotedValues {
        NotedValues {
            versions: archived_versions(&self.segment),
            archive: None,
        }
    }

    pub(super) fn are_values_due(&self, noted: &NotedValues) -> bool {
        let versions = archived_versions(&self.segment);
        let state = self.archiver.state.lock();
        let is_wanted = state.is_urgent() && state.uploaded_values != Some(versions);
        state.turn_since.is_some()
            && state.summary.archived_lsn.is_valid()
            && (is_wanted || versions != noted.versions)
    }

    pub(super) async fn upload_values(
        &self,
        archive: &VolumeArchive,
        noted: &mut NotedValues,
    ) -> Result<(), ArchiveError> {
        let versions = archived_versions(&self.segment);
        for (index, name) in ValueName::ALL.into_iter().enumerate() {
            if name != ValueName::WorkingSet
                && (noted.archive, noted.versions[index]) != (archive.id(), versions[index])
                && let Some(saved) = block_in_place(|| self.segment.value_file(name).read())
                && saved.version != ValueVersion::NONE
            {
                archive.upload_value(name, saved).await?;
            }
        }
        (noted.archive, noted.versions) = (archive.id(), versions);
        self.archiver.state.lock().uploaded_values = Some(versions);
        Ok(())
    }
}
