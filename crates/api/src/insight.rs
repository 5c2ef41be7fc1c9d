//! What a database is doing, and what has happened to it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The recent work of all of a database's computes. A token with the role `view` gets no texts of queries.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Insight {
    /// The oldest first. Times without clients have no samples.
    pub load: Vec<LoadSample>,
    /// The heaviest first.
    pub statements: Vec<Statement>,
    /// Those that are in a transaction now or block another one, the blockers first.
    pub sessions: Vec<Session>,
    /// The reasons why something is missing.
    pub notes: Vec<String>,
}

impl Insight {
    pub const DEFAULT_MINUTES: u32 = 5;
    pub const MAX_MINUTES: u32 = 60;
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LoadSample {
    /// Its end, in milliseconds since 1970.
    pub time_ms: u64,
    pub seconds: f64,
    /// The mean number of active sessions for each wait event, such as `Lock:transactionid`. Those without one count as `CPU`.
    pub waits: BTreeMap<String, f64>,
    /// Pages that were not in `shared_buffers`, and came from the local cache.
    pub cache_hits: u64,
    /// Pages that came from the storage nodes.
    pub cache_misses: u64,
}

/// The finished executions of one kind of statement, from `pg_stat_statements`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Statement {
    /// Its `queryid`.
    pub id: String,
    pub dbname: String,
    pub query: Option<String>,
    pub calls: u64,
    pub total_ms: f64,
    pub rows: u64,
    /// Pages of tables and indexes that it has looked at.
    pub pages: u64,
    /// Those of them that were not in `shared_buffers`.
    pub pages_read: u64,
    /// Pages that it has written to temporary files.
    pub temporary_pages: u64,
    /// A likely cause of its cost.
    pub hint: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Session {
    #[schema(required)]
    pub compute: String,
    #[schema(required)]
    pub pid: u32,
    #[schema(required)]
    pub role: String,
    #[schema(required)]
    pub dbname: String,
    #[schema(required)]
    pub application: String,
    pub client: Option<String>,
    /// As in `pg_stat_activity`.
    #[schema(required)]
    pub state: String,
    pub wait: Option<String>,
    /// The age of its transaction.
    pub transaction_ms: Option<f64>,
    /// Identifies its present transaction, or without one its present state.
    #[schema(required)]
    pub since: String,
    /// The running statement, or else the last one.
    pub query: Option<String>,
    /// The processes for whose locks it waits. 0 is a prepared transaction.
    #[schema(required)]
    pub blocked_by: Vec<u32>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Interrupt {
    /// The default is the writer.
    pub compute: Option<String>,
    pub pid: u32,
    /// Do nothing unless the session still has this value. A pool's session goes on with the transactions of other clients.
    pub since: Option<String>,
    /// Only cancel the running statement, which releases no lock of an idle transaction.
    #[serde(default)]
    pub keeps_session: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    Wake,
    Sleep,
    Stop,
    Restart,
    Failover,
    Crash,
    OutOfMemory,
    Change,
    Operation,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    pub kind: EventKind,
    /// What has happened, and why.
    pub message: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ParameterSource {
    /// `quorumctl database set` or `ALTER SYSTEM`.
    Set,
    /// The database has had it since its creation or adoption.
    Initial,
    Policy,
    /// PostgreSQL's own.
    Default,
}

/// A parameter of the whole server that has, or is to lose, another value than PostgreSQL's default.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Parameter {
    pub name: String,
    pub value: Option<String>,
    pub source: ParameterSource,
    /// The value with which the writer runs instead, until it restarts.
    pub running_value: Option<String>,
}
