//! Rebuilds `pg_logical/mappings` from the files in `pg_wal`.
//!
//! PostgreSQL keeps the mappings of the rewrites that began at or above the lowest `restart_lsn` of logical slots
//! (`CheckPointLogicalRewriteHeap`, rewriteheap.c, 15.18). Their whole content is in the WAL that these slots need anyway.

use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use quorum::slots::Slots;
use types::{ClusterFacts, Lsn};
use wal::{Record, RewriteMapping, SlotState, WalError, WalLayout, WalSplitter};

use super::MAPPINGS_DIRECTORY;
use crate::read::for_each_wal_piece;
use crate::{Failure, Layout, Result};

/// Writes the mappings that the slots need. `wal` is the range that `pg_wal` has, from the start of a segment. A slot that
/// starts below it cannot be decoded, and needs none.
pub fn rebuild_mappings(layout: &Layout, facts: ClusterFacts, slots: &Slots, wal: Range<Lsn>) -> Result<()> {
    for_each_mapping(layout, facts, slots, wal, |mapping| {
        let path = layout.join(MAPPINGS_DIRECTORY).join(&mapping.file_name);
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path);
        file.and_then(|file| file.write_all_at(mapping.content, mapping.offset))
            .map_err(Failure::file("write", &path))
    })
}

/// Visits what [`rebuild_mappings`] writes.
pub(crate) fn for_each_mapping(
    layout: &Layout,
    facts: ClusterFacts,
    slots: &Slots,
    wal: Range<Lsn>,
    mut visit: impl FnMut(RewriteMapping<'_>) -> Result<()>,
) -> Result<()> {
    let states = slots.values().filter_map(|slot| SlotState::parse(&slot.state));
    let restarts = states
        .filter(|state| state.is_logical)
        .filter_map(|state| state.restart_lsn);
    let Some(first) = restarts.filter(|lsn| wal.contains(lsn)).min() else {
        return Ok(());
    };
    let unreadable = |error: WalError| {
        Failure::new(format!(
            "could not read the WAL that replication slots need: {error}"
        ))
    };
    let mut records = WalSplitter::new(facts, WalLayout::new(&facts).end_of_records_below(first));
    for_each_wal_piece(layout, records.fed_up_to()..wal.end, |_, piece| {
        records.feed(piece);
        while let Some(raw) = records.next_record().map_err(unreadable)? {
            let record = Record::decode(&raw, facts.pg_major).map_err(unreadable)?;
            match RewriteMapping::of(&record).map_err(unreadable)? {
                Some(mapping) if mapping.rewrite_start >= first => visit(mapping)?,
                _ => {}
            }
        }
        Ok(())
    })
}
