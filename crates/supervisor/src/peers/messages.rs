//! The calls between supervisors. Slots are those of the called supervisor's own driver.

use std::collections::{BTreeMap, BTreeSet};

use agent::jobs::messages::JobRequest;
use agent::messages::{Alteration, Order, Setup, StartAs};
use api::Finding;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use crate::decide::Slot;

/// It is no part of the API.
pub const PATH: &str = "/v1/peer";

/// Apart from the first three, these are the functions of [`crate::driver::Driver`].
#[derive(Serialize, Deserialize)]
pub enum Call {
    /// Returns the [`State`].
    State,
    /// Offers tokens, and returns the newer ones.
    Tokens(TokenFile),
    /// Returns the volumes that have computes, caches or logs.
    Volumes,
    Reports(VolumeId),
    Start(Slot, Box<Setup>, StartAs),
    Configure(Slot, Box<Setup>),
    Order(VolumeId, Slot, Order),
    Kill(VolumeId, Slot),
    Remove(VolumeId, Slot),
    Alter(VolumeId, Slot, Alteration),
    Job(VolumeId, Slot, Box<JobRequest>),
    Logs(VolumeId, usize),
    Forget(VolumeId),
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub region: String,
    pub compute_host: String,
    /// The names in its `--supervisors`.
    pub regions: Vec<String>,
    /// The hosts in its `--gateway`.
    pub gateways: BTreeSet<String>,
    /// Why it cannot use the supervisors of some regions.
    pub silent: BTreeMap<String, String>,
    pub is_leader: bool,
    /// The volumes that have computes there.
    pub running: BTreeSet<VolumeId>,
    /// The databases that are awake, if it leads and knows them.
    pub awake: Option<BTreeSet<VolumeId>>,
    pub tokens_version: u64,
    pub majors: Vec<u32>,
    pub warnings: Vec<String>,
    pub findings: Vec<Finding>,
}

/// The content of the file with the API's tokens.
#[derive(Clone, Serialize, Deserialize)]
pub struct TokenFile {
    /// 0 until a leader has changed it.
    pub version: u64,
    pub content: String,
}
