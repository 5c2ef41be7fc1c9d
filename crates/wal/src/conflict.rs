//! Conflicts between a record and the queries of a standby.
//!
//! Some records remove row versions that an old snapshot may still need. Before such a record is replayed, a standby
//! cancels the queries that have such a snapshot (`ResolveRecoveryConflictWithSnapshot`, standby.c, 15.18).

use crate::{Record, WalError};

/// The arguments of `ResolveRecoveryConflictWithSnapshot`.
#[derive(Default)]
pub(crate) struct Conflict {
    /// 0 if there is no conflict.
    pub horizon: u32,
    pub is_catalog: bool,
}

/// Returns the horizon of a record's conflict: snapshots that consider this transaction, or an earlier one, to be running
/// conflict with the record. `None` if the record changes pages without any conflict.
///
/// Records that free a whole index page for reuse also conflict. They have no blocks, and are not considered here.
///
/// # Errors
/// A record that contradicts the format of its kind.
pub fn conflict_horizon(record: &Record<'_>) -> Result<Option<u32>, WalError> {
    let horizon = (record.version().conflict)(record)?.horizon;
    Ok((horizon != 0).then_some(horizon))
}

/// Whether the record's conflict is in a relation that logical decoding reads (`isCatalogRel`), so that it also concerns
/// a standby's logical slots.
///
/// # Errors
/// A record that contradicts the format of its kind.
pub fn is_catalog_conflict(record: &Record<'_>) -> Result<bool, WalError> {
    Ok((record.version().conflict)(record)?.is_catalog)
}
