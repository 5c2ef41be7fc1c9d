//! Puts the volume's replication slots into a writer's directory, with the WAL that they need.

use std::ops::Range;
use std::path::Path;

use client::{Attachment, DurableSlots, SlotsError, Transport, update_slots};
use pgdata::{Failure, Layout, Result};
use quorum::slots::{Slots, lowest_restart_lsn};
use tokio::task::JoinHandle;
use types::Lsn;
use wal::SlotState;

use super::AttachSettings;
use super::report::Reporter;
use crate::shared::SlotSaves;

/// How much of the disk to leave free for the WAL of the server that starts.
const SPARE_BYTES: u64 = 64 << 20;

/// Saves slots that only the directory has, as after an import. Must be called before the directory is cleared.
pub async fn import(pgdata: &Path, attachment: &Attachment, transport: &Transport) -> Result<()> {
    let local = pgdata::read_slots(pgdata)?;
    let saved = update_slots(attachment, SlotSaves::IMPORT, transport, |slots| {
        slots.extend(local)
    });
    saved.await.map(drop).map_err(not_saved)
}

/// Loads the slots and saves them under the new epoch, while the directory is built.
pub struct SlotsTask(JoinHandle<Result<DurableSlots>>);

impl SlotsTask {
    pub fn spawn(settings: &AttachSettings, attachment: Attachment, transport: Transport) -> SlotsTask {
        let own_slot = settings.own_slot.clone();
        let change = move |slots: &mut Slots| {
            drop_temporary(slots);
            // Nothing advances this slot until the server is a replica again, and then it must exist.
            if let Some(slot) = own_slot.and_then(|name| slots.get_mut(&name))
                && SlotState::release_physical(&mut slot.state)
            {
                slot.restart_lsn = None;
            }
        };
        SlotsTask(tokio::spawn(async move {
            let saved = update_slots(&attachment, SlotSaves::ATTACH, &transport, change);
            saved.await.map_err(not_saved)
        }))
    }

    pub async fn finish(self) -> Result<DurableSlots> {
        let ended = |error| Failure::new(format!("loading the replication slots ended early: {error}"));
        self.0.await.map_err(ended)?
    }
}

/// Drops the slots that end with their session, as `RestoreSlotFromDisk` (slot.c, 15.18) does.
fn drop_temporary(slots: &mut Slots) {
    slots.retain(|_, slot| SlotState::parse(&slot.state).is_none_or(|state| state.is_persistent));
}

fn not_saved(error: SlotsError) -> Failure {
    Failure::new("could not save the volume's replication slots")
        .detail(error.to_string())
        .until_nodes_answer()
}

/// Checks that the server's settings allow these slots. PostgreSQL's own check (`RestoreSlotFromDisk`, slot.c, 15.18) would end
/// the server, even if it could go on as a replica.
pub fn check_settings(settings: &AttachSettings, slots: &Slots) -> Result<()> {
    let (needed, limit) = (slots.len() as u64, settings.max_replication_slots);
    if needed > limit {
        return Err(Failure::new(format!(
            "max_replication_slots is {limit}, but the volume has replication slots: {needed}"
        ))
        .hint(format!("Set max_replication_slots to {needed} or more.")));
    }
    for (name, slot) in slots {
        if !settings.has_logical_wal && SlotState::parse(&slot.state).is_some_and(|state| state.is_logical) {
            return Err(Failure::new(format!(
                "wal_level is not logical, but the volume has the logical replication slot \"{name}\""
            ))
            .hint("Set wal_level to logical."));
        }
    }
    Ok(())
}

/// Returns the start of the first WAL segment to rebuild, for an epoch whose first record starts at `first_record`.
///
/// The server starts even if a slot does not get its WAL, because only a running server can drop the slot. Using the slot
/// then reports that its WAL has been removed.
pub fn wal_start(
    layout: &Layout,
    durable: &DurableSlots,
    first_record: Lsn,
    reporter: &Reporter,
) -> Result<Lsn> {
    let segment_start = |lsn| layout.wal_file(lsn).1;
    let last = segment_start(first_record);
    let wanted = lowest_restart_lsn(&durable.slots).map_or(last, segment_start);
    let kept = wanted.max(durable.wal_start.unwrap_or(last)).min(last);
    let start = fit_on_disk(layout, kept..last)?;
    for (name, slot) in &durable.slots {
        if let Some(restart) = slot.restart_lsn.filter(|restart| *restart < start) {
            let reason = match restart < kept {
                true => "the storage nodes no longer have it",
                false => "the disk has no room for it",
            };
            reporter.log(format!(
                "replication slot \"{name}\" lacks the WAL from {restart} to {start}: {reason}"
            ));
        }
    }
    Ok(start)
}

/// Returns from where on these whole WAL segments fit on the disk.
fn fit_on_disk(layout: &Layout, wal: Range<Lsn>) -> Result<Lsn> {
    let room =
        || pgdata::available_bytes(&layout.join("pg_wal")).map(|free| free.saturating_sub(SPARE_BYTES));
    let wanted_bytes = wal.end.bytes_since(wal.start);
    if room()? < wanted_bytes {
        pgdata::remove_set_aside(&layout.join(""), || ())?;
    }
    let missing_bytes = wanted_bytes.saturating_sub(room()?);
    Ok(wal.start + missing_bytes.next_multiple_of(layout.wal_segment_bytes()))
}
