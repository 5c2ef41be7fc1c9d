//! The value that makes a volume a database. It is stored in the volume as JSON, so a new field needs a default.

use std::collections::BTreeSet;

use api::{DatabaseName, Origin, Policy};
use serde::{Deserialize, Serialize};
use types::{PgMajor, VolumeId};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Gateways have no route yet, because the password may still be missing, or be the original's.
    Creating,
    Ready,
    Stopped,
    Deleting,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// A clone inherits the record, but is not a database until it has one with its own UUID.
    pub volume: VolumeId,
    pub name: DatabaseName,
    pub stage: Stage,
    pub postgres: PgMajor,
    pub created_at_ms: u64,
    pub origin: Option<Origin>,
    pub policy: Policy,
    pub superuser: String,
    /// The password of the URI is derived from this number. It is 0 while an adopted database has only its own roles.
    pub password_generation: u64,
    /// The volume for which the passwords are derived, if it is not this one. A follower has the roles of its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_volume: Option<VolumeId>,
    #[serde(default)]
    pub binding: Binding,
}

impl Record {
    pub fn password_volume(&self) -> VolumeId {
        self.password_volume.unwrap_or(self.volume)
    }
}

/// A database's link to its resource on Kubernetes. It is empty on a machine.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Binding {
    /// The resource's UID. `None` for a retained database.
    pub owner: Option<String>,
    /// The last generation of that resource that was applied completely.
    pub generation: Option<i64>,
    /// The computes' image, in place of the one for their version.
    pub image: Option<String>,
    pub settings: AppliedSettings,
}

/// The parameters and access rules that came from a resource. It has no values, because those may be secret.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedSettings {
    /// `None` if the resource has no settings.
    pub digest: Option<String>,
    /// Their names in lower case.
    pub parameters: BTreeSet<String>,
    /// The parameters that a change adds, while its outcome is unknown. They may be invalid.
    pub attempted: Option<BTreeSet<String>>,
}
