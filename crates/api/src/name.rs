//! The name of a database.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Appended to a database's name to reach its readers.
pub const READER_SUFFIX: &str = "-ro";
const MAX_BYTES: usize = 40;

/// A name that is valid in a host name, after a user's name, and for a volume. It is not a UUID, and does not end with `-ro`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String")]
#[schema(
    min_length = 1,
    max_length = 40,
    pattern = "^[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?$",
    examples("shop")
)]
pub struct DatabaseName(String);

impl DatabaseName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for DatabaseName {
    type Error = String;

    fn try_from(text: String) -> Result<DatabaseName, String> {
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if !(1..=MAX_BYTES).contains(&text.len())
            || !text.bytes().all(is_plain)
            || text.starts_with('-')
            || text.ends_with('-')
        {
            return Err(format!(
                "invalid database name: expected 1 to {MAX_BYTES} lower-case letters, digits, '_' or inner '-'"
            ));
        }
        if text.ends_with(READER_SUFFIX) {
            return Err(format!(
                "invalid database name: the suffix {READER_SUFFIX} is reserved for readers"
            ));
        }
        if uuid::Uuid::parse_str(&text).is_ok() {
            return Err("invalid database name: expected a name that is not a UUID".to_owned());
        }
        Ok(DatabaseName(text))
    }
}

impl FromStr for DatabaseName {
    type Err = String;

    fn from_str(text: &str) -> Result<DatabaseName, String> {
        text.to_owned().try_into()
    }
}

impl fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
