//! A volume's place among the volumes of other regions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    #[default]
    Primary,
    /// It gets its log from a volume in another region, and has only replicas.
    Follower,
}

/// The role of a volume, its source and its followers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Regions {
    pub role: Role,
    /// Absent for a primary.
    pub source: Option<Source>,
    /// The volumes that follow this one, as far as their relays have reported.
    pub followers: Vec<Follower>,
    /// Absent if commits wait for no follower.
    pub loss_bound: Option<LossBound>,
}

/// A limit for the commits that the promotion of one follower can lose.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct LossBound {
    pub follower: Uuid,
    pub max_loss_ms: u64,
}

/// The volume that a follower gets its log from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Source {
    pub volume: Uuid,
    /// The addresses of its storage nodes.
    pub nodes: Vec<String>,
    pub relay: Relay,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Follower {
    pub volume: Uuid,
    pub name: Option<String>,
    pub relay: Relay,
}

/// The last report of the relay that copies the log to a follower.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Relay {
    pub state: RelayState,
    /// The reason why it is not streaming.
    pub message: Option<String>,
    /// The source's log that the follower is known to lack. Absent without a report.
    pub lag_bytes: Option<u64>,
    /// The time since the follower last had all of the source's log. Absent without a report.
    pub lag_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RelayState {
    Streaming,
    /// The source does not answer, or refuses.
    Disconnected,
    /// The follower has records that its source lacks.
    Diverged,
    /// Neither the source's nodes nor its archive have the next record.
    Gap,
    /// No relay is running, or it cannot reach these nodes.
    #[default]
    Silent,
}
