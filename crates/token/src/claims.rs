//! The content of a token.

use std::fmt;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use types::VolumeId;

/// The bearer's rights to the volume.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// All rights: create the volume, take ownership of it, write and read it.
    Compute,
    /// Read the volume and its status.
    Reader,
    /// Find the volume's members and list its servers, but read none of its content.
    Router,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Compute => "compute",
            Role::Reader => "reader",
            Role::Router => "router",
        })
    }
}

/// A token's content. The registered claims have PASETO's names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claims {
    pub volume: VolumeId,
    pub role: Role,
    /// The bearer's name, for the logs.
    #[serde(rename = "sub")]
    pub bearer: String,
    /// The first moment at which the token is no longer valid.
    #[serde(rename = "exp", with = "time::serde::rfc3339")]
    pub expires: OffsetDateTime,
}

/// The bearer of the tokens that a supervisor gives to computes. After a rotation, a blank and the generation follow.
const SUPERVISED_COMPUTE: &str = "supervised compute";

impl Claims {
    #[doc(hidden)]
    pub fn supervised_compute(generation: u64) -> String {
        match generation {
            0 => SUPERVISED_COMPUTE.to_owned(),
            _ => format!("{SUPERVISED_COMPUTE} {generation}"),
        }
    }

    /// Returns `None` unless the bearer is a supervised compute.
    #[doc(hidden)]
    pub fn generation(&self) -> Option<u64> {
        match self.bearer.strip_prefix(SUPERVISED_COMPUTE)? {
            "" => Some(0),
            number => number.strip_prefix(' ')?.parse().ok(),
        }
    }

    pub fn has_expired(&self, now: OffsetDateTime) -> bool {
        now >= self.expires
    }
}
