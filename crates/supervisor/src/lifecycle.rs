//! The parts of a database's record that outlast a volume, and its unfinished operation. They are saved together with the
//! [`Record`](crate::record::Record), whose fields are released. A new field needs a default.

use api::{DatabaseName, FormerState, Operation};
use serde::{Deserialize, Serialize};
use types::VolumeId;

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lifecycle {
    pub is_protected: bool,
    pub expires_at_ms: Option<u64>,
    /// Whether the URI names the role `app` although its password is unknown, as after a loss of the keys.
    pub has_app_role: bool,
    pub predecessor: Option<Predecessor>,
    pub former_state: Option<FormerState>,
    pub pending: Option<Pending>,
    pub last_operation: Option<Operation>,
}

impl Lifecycle {
    /// Whether no server may run on this volume, whatever its stage.
    pub fn withholds_servers(&self) -> bool {
        self.former_state.is_some() || self.pending.as_ref().is_some_and(Pending::is_committed)
    }

    /// Returns the running replacement, if it can still either succeed or fail.
    pub fn undecided_replacement(&mut self) -> Option<&mut Replacement> {
        match &mut self.pending.as_mut()?.work {
            Work::Replace(it) if it.successor.is_none() && it.outcome.is_none() => Some(it),
            _ => None,
        }
    }
}

/// The volume that has served under the database's name before this one.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Predecessor {
    pub volume: VolumeId,
    /// After its last commit, and before this volume's first client.
    pub until_ms: u64,
}

/// An operation that has not ended. It stays in the record of the volume on which it has begun.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Pending {
    pub operation: Operation,
    pub work: Work,
}

impl Pending {
    /// Whether the operation can only go forward.
    pub fn is_committed(&self) -> bool {
        match &self.work {
            Work::Replace(replacement) => replacement.successor.is_some(),
            Work::Rename { .. } => true,
        }
    }

    pub fn replacement(&self) -> Option<&Replacement> {
        match &self.work {
            Work::Replace(replacement) => Some(replacement),
            Work::Rename { .. } => None,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    Replace(Replacement),
    Rename { to: DatabaseName },
}

/// Gives a database a new volume.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Replacement {
    /// The volume to copy, and the absolute time of the copy.
    pub source: VolumeId,
    pub time: Option<String>,
    /// The name of the new volume while it is prepared, and of the old one afterwards.
    pub next_name: DatabaseName,
    pub former_name: DatabaseName,
    pub keep_ms: u64,
    /// The new volume, once its writer has worked.
    pub successor: Option<VolumeId>,
    /// The result, once it has failed or is canceled. It then gets no successor.
    pub outcome: Option<Box<Operation>>,
}
