//! The regions of a database's computes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A compute's number, divided by this, is the number of its region, or 0 if it has none.
pub const REGION_SLOTS: u32 = 100;

/// Returns the number at the end of a compute's name.
pub fn slot_of(compute: &str) -> Option<u32> {
    compute.rsplit_once('-')?.1.parse().ok()
}

/// Where a database's computes run, if its storage spans regions.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Placement {
    /// The writer starts in the first of these that answers. Each of the others has a replica while the database is awake.
    pub regions: Vec<String>,
    /// All regions that can run computes.
    pub available: Vec<String>,
    /// The region of each compute, by its name.
    pub computes: BTreeMap<String, String>,
}
