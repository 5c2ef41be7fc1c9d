//! Changes that take time, and outlast both their request and their supervisor.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::{Action, DatabaseName, Problem};

/// The effects that an operation would have.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    /// With an absolute time. Send this to start the operation.
    pub action: Action,
    /// Sentences for the person who decides.
    pub effects: Vec<String>,
    /// Whether it replaces data or may lose some, so that a person should confirm it.
    pub needs_confirmation: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartOperation {
    /// With the ID of the database's running or last operation, the request only returns that one. The default is a random ID.
    pub id: Option<Uuid>,
    pub action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    Running,
    Succeeded,
    /// The database's data is as it was before.
    Failed,
    /// The database's data is as it was before.
    Canceled,
}

/// The request that a running operation needs to go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Awaited {
    Upload,
    Download,
    Cutover,
}

/// The dump that an export has made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Dump {
    /// It changes if the dump has to be made again.
    pub id: Uuid,
    pub bytes: u64,
}

impl Dump {
    /// The most bytes in one request of an upload or a download.
    pub const PART_BYTES: usize = 1 << 20;
}

/// A change that continues if the supervisor restarts. A database has one at a time, and remembers its last one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    pub id: Uuid,
    /// The name that the database had at the start.
    pub database: DatabaseName,
    pub action: Action,
    pub state: OperationState,
    /// Milliseconds since 1970.
    pub started_at_ms: u64,
    pub ended_at_ms: Option<u64>,
    /// The current step of a running operation.
    pub progress: Option<String>,
    pub awaits: Option<Awaited>,
    pub dump: Option<Dump>,
    /// Findings and results, as sentences.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The reason for the state `failed`, or for which the last cutover was refused.
    pub problem: Option<Problem>,
    /// The database that keeps the replaced data.
    pub former_state: Option<DatabaseName>,
}
