//! A database's protection, expiry and operation.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::{Database, DatabaseName, Operation};

/// A database as the API returns it. OpenAPI describes this under the name `Database`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DatabaseDetails {
    #[serde(flatten)]
    pub database: Database,
    #[serde(default)]
    pub lifecycle: Lifecycle,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Lifecycle {
    /// Whether it refuses to be deleted, renamed, or given other data.
    pub is_protected: bool,
    /// When it is deleted, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
    pub former_state: Option<FormerState>,
    /// Whether it has no data, because the operation that creates it has not succeeded.
    #[serde(default)]
    pub is_placeholder: bool,
    /// The running operation, or else the last one.
    pub operation: Option<Operation>,
}

/// Marks the data that an operation has replaced. It can be branched, but never runs again.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct FormerState {
    /// The name under which it has served.
    pub of: DatabaseName,
    /// When it was replaced, in milliseconds since 1970.
    pub until_ms: u64,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LifecycleChange {
    pub is_protected: Option<bool>,
    /// The time from now until the database is deleted, or 0 for never.
    #[schema(maximum = 315360000000_u64)]
    pub expires_after_ms: Option<u64>,
}

/// A database that only the archive has.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchivedDatabase {
    pub name: DatabaseName,
    pub volume: Uuid,
    pub postgres: u32,
    /// Whether it went with its storage nodes, and was not deleted.
    pub is_lost: bool,
    /// Whether it had a follower or a source, which may be the primary now.
    pub had_other_regions: bool,
    /// When its last WAL was archived, in milliseconds since 1970.
    pub archived_at_ms: u64,
}
