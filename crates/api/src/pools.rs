//! The messages with which a supervisor pauses the pools of gateways.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::DatabaseName;

/// Ends the user name of a pooled client. No database's name has a `~`, and no kind of URI needs an escape for it.
pub const POOL_SUFFIX: &str = "~pool";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PoolState {
    Running,
    /// No new server connections are opened, and the others close at the end of their transactions.
    Pausing,
    /// There are no server connections.
    Paused,
}

/// The databases for which a gateway runs PgBouncer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PoolReport {
    /// Chosen at the gateway's start.
    pub gateway: Uuid,
    /// Grows with each of its reports.
    pub number: i64,
    #[schema(value_type = BTreeMap<String, PoolState>)]
    pub pools: BTreeMap<DatabaseName, PoolState>,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PoolOrders {
    /// Those of the reported databases that are to pause.
    pub paused: BTreeSet<DatabaseName>,
}
