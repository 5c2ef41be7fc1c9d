//! Replaces `rename`, so that a change of a replication slot is in the volume before PostgreSQL relies on it.
//!
//! Each change takes effect by a rename in `pg_replslot` (slot.c, 15.18). Unlike the syncs after it, the rename is not in a
//! critical section, so it may fail. The slots of a replica are its own, and end with its next attach.
//!
//! The statistics of a clean stop also go to the volume at their rename.

use std::ffi::{CStr, c_char, c_int};
use std::path::Path;

use pgdata::{SLOTS_DIRECTORY, is_slot_name};
use pgrx::pg_guard;

use super::full_disk::{self, set_errno};
use crate::configuration::statistics;
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::{link, shared};

type Rename = unsafe extern "C-unwind" fn(*const c_char, *const c_char) -> c_int;

/// Finds the import slots of `rename`. Called in `_PG_init`.
///
/// # Errors
/// The server does not import `rename`.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    program.replace_import("rename", rename as Rename as usize)
}

/// The meaning of a rename.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotChange {
    /// `CreateSlotOnDisk`: from `NAME.tmp` to `NAME`.
    Create,
    /// `SaveSlotToPath`: from `NAME/state.tmp` to `NAME/state`.
    Save,
    /// `ReplicationSlotDropPtr`: from `NAME` to `NAME.tmp`.
    Drop,
}

/// Returns the name of the slot that a rename of this path changes, and the change.
fn slot_change(from: &str) -> Option<(&str, SlotChange)> {
    let path = from.strip_prefix(SLOTS_DIRECTORY)?.strip_prefix('/')?;
    let (name, suffix) = path.split_at(path.find(['.', '/']).unwrap_or(path.len()));
    let change = match suffix {
        ".tmp" => SlotChange::Create,
        "/state.tmp" => SlotChange::Save,
        "" => SlotChange::Drop,
        _ => return None,
    };
    is_slot_name(name).then_some((name, change))
}

#[pg_guard]
unsafe extern "C-unwind" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller passes a C string.
    let path = unsafe { CStr::from_ptr(from) }.to_str().unwrap_or_default();
    if let Some((name, change)) = slot_change(path)
        && !shared::state().is_replica()
    {
        let outcome = match change {
            SlotChange::Create => link::save_slot(name, &Path::new(path).join("state")),
            SlotChange::Save => link::save_slot(name, Path::new(path)),
            SlotChange::Drop => link::drop_slot(name),
        };
        if let Err(error) = outcome {
            pgrx::warning!(
                "pg_quorum: could not change replication slot \"{name}\" in the volume: {error:#}"
            );
            set_errno(libc::EIO);
            return -1;
        }
    }
    if path == statistics::WRITTEN_FILE {
        statistics::save();
    }
    // SAFETY: the caller's arguments.
    unsafe { full_disk::create(CStr::from_ptr(to), || libc::rename(from, to)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_changes_only_by_the_renames_that_postgres_relies_on() {
        assert_eq!(slot_change("pg_replslot/s_1.tmp/state.tmp"), None);
        assert_eq!(
            slot_change("pg_replslot/s_1.tmp"),
            Some(("s_1", SlotChange::Create))
        );
        assert_eq!(
            slot_change("pg_replslot/s_1/state.tmp"),
            Some(("s_1", SlotChange::Save))
        );
        assert_eq!(slot_change("pg_replslot/s_1"), Some(("s_1", SlotChange::Drop)));
        assert_eq!(slot_change("pg_stat/pgstat.tmp"), None);
    }
}
