//! The base that a volume began with.

use serde::{Deserialize, Serialize};
use types::{Base, ClusterFacts, Lsn, Share, is_wal_segment_size};

use crate::derived::error::DerivedError;
use crate::derived::state::meta_key::{MetaKey, VolumeItem, encode_value};
use crate::derived::store::{PageStore, Space, StoreBatch};

/// A complete import.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImportedBase {
    pub base: Base,
    pub facts: ClusterFacts,
    /// Set in stores that an earlier version has copied from a peer page by page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<Copied>,
    /// In a clone, the end of the log that it has from its original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forked_at: Option<Lsn>,
    /// The pages that the store has. All others are refused.
    #[serde(default, skip_serializing_if = "Share::is_whole")]
    pub share: Share,
    /// Whether pages outside the share have yet to be deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_narrowing: bool,
}

/// The position in the log at which a copied store begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Copied {
    /// End of the last record that is in the copy.
    pub at: Lsn,
}

impl ImportedBase {
    /// Returns the LSN of the store's initial content. The log is needed from there on.
    pub fn begin(&self) -> Lsn {
        self.copied.map_or(self.base.lsn, |copied| copied.at)
    }

    /// Durably makes this the base of a store.
    pub(crate) fn persist(self, store: &dyn PageStore) -> Result<(), DerivedError> {
        let mut batch = StoreBatch::default();
        let key = MetaKey::Volume(VolumeItem::Base).to_bytes();
        let value = encode_value(&Some(self.to_bytes().into()));
        batch.put(Space::Meta, &key, self.begin(), value);
        store.commit(batch)?;
        Ok(store.flush(Space::Meta)?)
    }

    pub fn to_bytes(self) -> Vec<u8> {
        serde_json::to_vec(&self).expect("a struct of numbers serializes to JSON")
    }

    /// # Errors
    /// The bytes were not written by [`ImportedBase::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<ImportedBase, DerivedError> {
        let damaged = |what: &dyn std::fmt::Display| DerivedError::Damaged(format!("the base: {what}"));
        let base: ImportedBase = serde_json::from_slice(bytes).map_err(|error| damaged(&error))?;
        if !is_wal_segment_size(base.facts.wal_segment_bytes) {
            return Err(damaged(&"invalid WAL segment size"));
        }
        Ok(base)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    fn base(wal_segment_bytes: u32) -> ImportedBase {
        ImportedBase {
            base: Base {
                id: Uuid::from_u128(7),
                lsn: Lsn(100),
            },
            facts: ClusterFacts {
                system_identifier: 7,
                timeline: 1,
                wal_segment_bytes,
                data_checksums: true,
                pg_control_version: 1300,
                catalog_version: 202_209_061,
                pg_major: types::PgMajor::V15,
            },
            copied: None,
            forked_at: None,
            share: Share::WHOLE,
            is_narrowing: false,
        }
    }

    /// Positions are computed with the segment size, so 0 would cause a division by zero at every record.
    #[test]
    fn a_segment_size_that_no_server_has_is_refused() {
        assert_eq!(
            ImportedBase::from_bytes(&base(1 << 24).to_bytes()).unwrap(),
            base(1 << 24)
        );
        for bytes in [0, 1, 8192, (1 << 24) + 1, 1 << 31] {
            assert!(
                ImportedBase::from_bytes(&base(bytes).to_bytes()).is_err(),
                "{bytes}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(at in 0..250_usize, byte in any::<u8>()) {
            let mut bytes = base(1 << 24).to_bytes();
            if let Some(place) = bytes.get_mut(at) {
                *place = byte;
            }
            let _ = ImportedBase::from_bytes(&bytes);
            let _ = ImportedBase::from_bytes(&bytes[..at.min(bytes.len())]);
        }
    }
}
