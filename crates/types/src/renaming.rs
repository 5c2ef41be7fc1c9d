//! A change of a volume's name.

use serde::{Deserialize, Serialize};

use crate::VolumeName;

/// The greatest renaming that any segment has gives the volume its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Renaming {
    /// Above all that a write quorum had before.
    pub revision: u64,
    pub name: VolumeName,
    /// Lets a repeated command find the volume.
    pub former_name: Option<VolumeName>,
}
