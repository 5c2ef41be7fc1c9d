//! The server's replication slots in shared memory.

use pgrx::pg_sys;

use crate::pg::version;

/// A persistent slot at one moment.
pub struct Slot {
    pub is_logical: bool,
    /// The process that uses the slot.
    pub user: Option<i32>,
}

fn entries() -> impl Iterator<Item = *mut pg_sys::ReplicationSlot> {
    // SAFETY: a plain setting.
    let count = usize::try_from(unsafe { pg_sys::max_replication_slots }).unwrap_or(0);
    // SAFETY: the array has this many elements. It exists unless there are none.
    (0..count).map(|index| unsafe {
        (&raw mut (*pg_sys::ReplicationSlotCtl).replication_slots)
            .cast::<pg_sys::ReplicationSlot>()
            .add(index)
    })
}

/// Returns the persistent slots. Takes no lock, so one that is being created or dropped may be described wrongly.
pub fn persistent() -> impl Iterator<Item = Slot> {
    // SAFETY: aligned fields in shared memory.
    entries().filter_map(|slot| unsafe {
        let is_persistent = (&raw const (*slot).in_use).read_volatile()
            && (&raw const (*slot).data.persistency).read_volatile()
                == pg_sys::ReplicationSlotPersistency::RS_PERSISTENT;
        is_persistent.then(|| Slot {
            is_logical: (&raw const (*slot).data.database).read_volatile() != pg_sys::InvalidOid,
            user: Some((&raw const (*slot).active_pid).read_volatile()).filter(|pid| *pid != 0),
        })
    })
}

/// Saves all logical slots. A consumer's confirmation alone does not mark its slot as changed (`LogicalConfirmReceivedLocation`,
/// logical.c 15.18).
pub fn save_logical() {
    for slot in entries() {
        // SAFETY: aligned fields in shared memory. The flags only cause a save, and are set as by `ReplicationSlotMarkDirty`.
        unsafe {
            if (&raw const (*slot).data.database).read_volatile() != pg_sys::InvalidOid {
                (&raw mut (*slot).just_dirtied).write_volatile(true);
                (&raw mut (*slot).dirty).write_volatile(true);
            }
        }
    }
    version::save_changed_slots();
}
