//! The server's replication slots in shared memory.

use pgrx::pg_sys;

/// A persistent slot at one moment.
pub struct Slot {
    pub is_logical: bool,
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
        })
    })
}
