//! Tokens for the API, and the audit log of their use.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::DatabaseName;

/// Each role may do what the ones before it may.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenRole {
    /// Sees databases, but neither their data, nor their passwords or logs.
    View,
    /// Also opens, creates, changes and deletes them.
    Operate,
    /// Also raises capacity and quotas. For all databases, it also adopts volumes, manages tokens and reads the audit log.
    Admin,
}

impl TokenRole {
    const ALL: [TokenRole; 3] = [TokenRole::View, TokenRole::Operate, TokenRole::Admin];
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TokenRole::View => "view",
            TokenRole::Operate => "operate",
            TokenRole::Admin => "admin",
        })
    }
}

impl FromStr for TokenRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TokenRole, Self::Err> {
        let mut roles = TokenRole::ALL.into_iter();
        let role = roles.find(|role| role.to_string().eq_ignore_ascii_case(text));
        role.ok_or("expected view, operate or admin")
    }
}

/// A database's name, or the beginning of names followed by `*`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String")]
#[schema(
    min_length = 1,
    max_length = 40,
    pattern = "^[a-z0-9_-]*[*]?$",
    examples("team-*")
)]
pub struct NamePattern(String);

impl NamePattern {
    pub fn all() -> NamePattern {
        NamePattern("*".to_owned())
    }

    pub fn matches(&self, name: &DatabaseName) -> bool {
        match self.0.strip_suffix('*') {
            Some(prefix) => name.as_str().starts_with(prefix),
            None => name.as_str() == self.0,
        }
    }
}

impl TryFrom<String> for NamePattern {
    type Error = &'static str;

    fn try_from(text: String) -> Result<NamePattern, Self::Error> {
        let example = text
            .strip_suffix('*')
            .map_or(text.clone(), |prefix| format!("{prefix}x"));
        match DatabaseName::try_from(example) {
            Ok(_) => Ok(NamePattern(text)),
            Err(_) => Err("invalid pattern: expected a database's name, or its beginning followed by *"),
        }
    }
}

impl FromStr for NamePattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<NamePattern, Self::Err> {
        text.trim().to_owned().try_into()
    }
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a token permits.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApiToken {
    pub name: String,
    pub role: TokenRole,
    pub databases: Vec<NamePattern>,
    /// Milliseconds since 1970. `admin.token` has none.
    pub created_at_ms: Option<u64>,
    pub expires_at_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The name in the audit log.
    #[schema(min_length = 1, max_length = 40, pattern = "^[a-z0-9][a-z0-9_-]*$")]
    pub name: String,
    pub role: TokenRole,
    #[schema(min_items = 1, max_items = 100)]
    pub databases: Vec<NamePattern>,
    /// The time until it expires, or 0 for never. The default is 90 days.
    #[schema(maximum = 315360000000_u64)]
    pub lasts_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    pub token: ApiToken,
    /// The text to send after `Bearer`. It cannot be shown again.
    pub secret: String,
}

/// A change, a reading of a secret, or a refusal.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// When the request ended, such as `2026-03-01T14:30:00.123Z`.
    pub time: String,
    /// The name of its token, if that is known.
    pub token: Option<String>,
    /// The client's IP address.
    pub address: String,
    /// The method and the route, such as `PATCH /v1/databases/{name}`.
    pub request: String,
    /// The databases that it has named, or the token that it has created or revoked.
    pub targets: Vec<String>,
    /// The fields of its body, without their values.
    pub fields: Vec<String>,
    /// The status of the answer. Without one, the client has left early, and the work may have gone on.
    pub status: Option<u16>,
    /// The number of earlier refusals that have no entry, because there were too many.
    #[serde(default)]
    pub omitted: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_a_name_or_a_prefix() {
        let matches = |pattern: &str| {
            let pattern: NamePattern = pattern.parse().unwrap();
            ["team", "team-a", "steam-a"].map(|name| pattern.matches(&name.parse().unwrap()))
        };
        assert_eq!(matches("team"), [true, false, false]);
        assert_eq!(matches("team-*"), [false, true, false]);
        assert_eq!(matches("*"), [true; 3]);
        for wrong in ["", "**", "*-a", "te*m", "team-", "Team*", "team?", "team%"] {
            assert!(wrong.parse::<NamePattern>().is_err(), "{wrong}");
        }
    }
}
