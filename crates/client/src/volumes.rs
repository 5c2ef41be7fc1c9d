//! The volumes that a set of nodes keeps.

use std::collections::BTreeMap;
use std::fmt;

use quorum::segment::SegmentState;
use types::{VolumeId, VolumeName};

use crate::probe::{WaitFor, probe_addresses};
use crate::{ClientConfig, ConfigError, NodeReport, SegmentStatus, current_name};

/// How many volumes to name in a message.
const MAX_NAMED: usize = 10;

/// A volume of which a node has a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedVolume {
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
    /// `None` as long as any cluster may be imported.
    pub system_identifier: Option<u64>,
}

/// Volumes in the order of their UUIDs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeList(pub Vec<ListedVolume>);

impl VolumeList {
    /// Asks the configured nodes for all volumes that the client may read. This opens no segment.
    ///
    /// # Errors
    /// An address is invalid.
    pub async fn query(config: &ClientConfig) -> Result<VolumeList, ConfigError> {
        Ok(VolumeList::of(
            &probe_addresses(config, None, WaitFor::Most).await?,
        ))
    }

    /// Collects the volumes of these reports. Segments without a membership do not make a volume.
    pub fn of(reports: &[NodeReport]) -> VolumeList {
        let listed = by_volume(reports)
            .into_iter()
            .map(|(volume, segments)| ListedVolume {
                volume,
                name: current_name(segments.iter().copied()).cloned(),
                system_identifier: segments.iter().find_map(|status| status.system_identifier),
            });
        VolumeList(listed.collect())
    }

    /// Returns the volumes with this name. Names are unique unless two clients could not see each other's volumes, or did not use
    /// [`crate::with_name_lock`].
    #[must_use]
    pub fn named(&self, name: &VolumeName) -> VolumeList {
        VolumeList(
            self.0
                .iter()
                .filter(|listed| listed.name.as_ref() == Some(name))
                .cloned()
                .collect(),
        )
    }

    /// Returns the only volume, or else the only one of this cluster.
    pub fn only(&self, cluster: Option<u64>) -> Option<VolumeId> {
        let is_meant = |listed: &&ListedVolume| {
            self.0.len() == 1 || (cluster.is_some() && listed.system_identifier == cluster)
        };
        let mut meant = self.0.iter().filter(is_meant);
        match (meant.next(), meant.next()) {
            (Some(listed), None) => Some(listed.volume),
            _ => None,
        }
    }
}

/// Groups the segments, apart from those that are still unassigned.
pub(crate) fn by_volume(reports: &[NodeReport]) -> BTreeMap<VolumeId, Vec<&SegmentStatus>> {
    let mut volumes = BTreeMap::<_, Vec<_>>::new();
    for status in reports.iter().flat_map(NodeReport::segments) {
        if let Some(volume) = status.volume.filter(|_| status.state != SegmentState::Unassigned) {
            volumes.entry(volume).or_default().push(status);
        }
    }
    volumes
}

impl fmt::Display for ListedVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{} ({name})", self.volume),
            None => write!(f, "{}", self.volume),
        }
    }
}

impl fmt::Display for VolumeList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<String> = self.0.iter().take(MAX_NAMED).map(ToString::to_string).collect();
        match self.0.len() {
            0 => f.write_str("none that this client may read"),
            1..=MAX_NAMED => f.write_str(&named.join(", ")),
            count => write!(f, "{} and {} more", named.join(", "), count - MAX_NAMED),
        }
    }
}
