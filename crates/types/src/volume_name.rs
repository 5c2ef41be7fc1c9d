//! The optional name of a volume.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

const MAX_BYTES: usize = 63;

/// A volume's name for people. The protocol identifies a volume only by its UUID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct VolumeName(String);

/// A text that cannot be a volume's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "invalid volume name: expected 1 to {MAX_BYTES} letters, digits, '-', '_' or '.' that are not a UUID"
)]
pub struct InvalidVolumeName;

impl TryFrom<String> for VolumeName {
    type Error = InvalidVolumeName;

    fn try_from(text: String) -> Result<VolumeName, InvalidVolumeName> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_valid = (1..=MAX_BYTES).contains(&text.len())
            && text.bytes().all(is_plain)
            && Uuid::parse_str(&text).is_err();
        is_valid.then_some(VolumeName(text)).ok_or(InvalidVolumeName)
    }
}

impl FromStr for VolumeName {
    type Err = InvalidVolumeName;

    fn from_str(text: &str) -> Result<VolumeName, InvalidVolumeName> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for VolumeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
