//! Requests that create or change a database.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{DatabaseName, PolicyChange};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Create {
    pub name: DatabaseName,
    /// The major version of PostgreSQL. The default is the supervisor's first installation.
    pub postgres: Option<u32>,
    #[serde(default)]
    pub policy: PolicyChange,
    /// The limit for tables and indexes, at least 1 MB. The default is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 9223372036854775807_u64)]
    pub quota_bytes: Option<u64>,
    /// 1, 2, 4, 8 or 16. With more than one, each page has three copies instead of six.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 16)]
    pub shares: Option<u32>,
    /// Accept shares although the nodes have no archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_archive: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Branch {
    pub name: DatabaseName,
    /// Leave out the transactions that ended after this time, such as `2026-03-01T14:30:00Z`.
    pub time: Option<String>,
    /// Differences from the original's policy.
    #[serde(default)]
    pub policy: PolicyChange,
    /// A quota in place of the original's, or 0 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 9223372036854775807_u64)]
    pub quota_bytes: Option<u64>,
}

/// Makes an existing volume a database. If a writer runs on it, the default is `is_managed = false`. The other defaults
/// are those of the database that the volume follows, has been, or is a copy of.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Adopt {
    pub name: DatabaseName,
    /// The volume's UUID or name. The default is the database's name.
    pub volume: Option<String>,
    /// A superuser of the volume. The default is `postgres`.
    pub superuser: Option<String>,
    #[serde(default)]
    pub policy: PolicyChange,
}

/// A change of policy, parameters, access rules, quota or shares. All parts are checked before any is made.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    pub policy: PolicyChange,
    /// Parameters of PostgreSQL. `null` resets one.
    pub parameters: BTreeMap<String, Option<String>>,
    /// The content of `pg_hba.conf`.
    pub hba: Option<String>,
    /// The content of `pg_ident.conf`.
    pub ident: Option<String>,
    /// Leave parameters that need a restart for the next start, instead of restarting now.
    pub defer_restart: bool,
    /// The limit for tables and indexes, at least 1 MB, or 0 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 9223372036854775807_u64)]
    pub quota_bytes: Option<u64>,
    /// Split the database into 2, 4, 8 or 16 shares. The answer comes when the split has begun. Shares are never merged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 16)]
    pub shares: Option<u32>,
    /// Accept shares although the nodes have no archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_archive: bool,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Failover {
    /// The compute that becomes the writer. The default is a replica, which is started if there is none.
    pub to: Option<String>,
}

/// The secrets of a database.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Access {
    pub name: DatabaseName,
    pub volume: uuid::Uuid,
    /// With the password, unless the database was adopted and has kept its own.
    pub uri: String,
    pub reader_uri: String,
    /// For servers that are run by hand: the content of their `pg_quorum.gateway_key_file`.
    pub gateway_key: Option<String>,
}
