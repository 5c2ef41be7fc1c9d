//! The oldest generation of supervised computes' tokens that each volume accepts. The supervisor saves it in the database record.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use quorum::values::DatabaseRecord;
use serde_json::Value;
use types::VolumeId;

/// For each volume with a record: the record's number, and the generation.
#[derive(Debug, Default)]
pub(crate) struct Generations(RwLock<BTreeMap<VolumeId, (u64, u64)>>);

impl Generations {
    pub fn oldest(&self, volume: VolumeId) -> u64 {
        self.0.read().get(&volume).map_or(0, |(_, oldest)| *oldest)
    }

    /// Takes in a record, unless a newer one is known.
    pub fn note(&self, volume: VolumeId, record: &DatabaseRecord) {
        let is_news = |known: Option<&(u64, u64)>| known.is_none_or(|(number, _)| *number < record.number);
        if is_news(self.0.read().get(&volume)) {
            let content: Value = serde_json::from_slice(&record.content).unwrap_or_default();
            let oldest = content["lifecycle"]["generations"]["oldest_token"].as_u64();
            let mut all = self.0.write();
            if is_news(all.get(&volume)) {
                all.insert(volume, (record.number, oldest.unwrap_or(0)));
            }
        }
    }
}
