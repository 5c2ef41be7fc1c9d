//! Changes that take time, and outlast both their request and their supervisor.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::{DatabaseName, Problem};

/// The work of an operation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Replaces the data by that of an earlier time, or of another database.
    Restore(Restore),
    /// Replaces a branch's data by the present data of its original.
    Reset(Reset),
    /// Changes the name, and with it the URI. The password stays.
    Rename(Rename),
}

impl Action {
    pub fn noun(&self) -> &'static str {
        match self {
            Action::Restore(_) => "restore",
            Action::Reset(_) => "reset",
            Action::Rename(_) => "rename",
        }
    }
}

/// The data that a restore brings back. It needs `time`, `from`, or both.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// Leave out the transactions that ended after this time, such as `2026-03-01T14:30:00Z`.
    pub time: Option<String>,
    /// The database whose data to take. The default is the same one.
    pub from: Option<DatabaseName>,
    /// How long to keep the former state. The default is seven days.
    #[schema(maximum = 315360000000_u64)]
    pub keep_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    /// How long to keep the former state. The default is seven days.
    #[schema(maximum = 315360000000_u64)]
    pub keep_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rename {
    pub to: DatabaseName,
}

/// The effects that an operation would have.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    /// With an absolute time. Send this to start the operation.
    pub action: Action,
    /// Sentences for the person who decides.
    pub effects: Vec<String>,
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
    /// The database is as it was before.
    Failed,
    /// The database is as it was before.
    Canceled,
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
    /// The reason for the state `failed`.
    pub problem: Option<Problem>,
    /// The database that keeps the replaced data.
    pub former_state: Option<DatabaseName>,
}
