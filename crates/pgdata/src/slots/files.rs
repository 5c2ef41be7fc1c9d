//! Reads and writes the state files and snapshots of slots.

use std::collections::BTreeMap;
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use quorum::slots::{ReplicationSlot, Slots};
use types::Lsn;
use wal::SlotState;

use super::{SLOTS_DIRECTORY, SNAPSHOTS_DIRECTORY};
use crate::{Failure, Result, read_directory};

/// Whether a slot may have this name (`ReplicationSlotValidateName`, slot.c, 15.18). The directory of a slot that is being
/// created or dropped has the suffix `.tmp`, and so does not pass.
pub fn is_slot_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

/// Reads the slot that has this state file.
///
/// Decoding must be consistent when it reaches the confirmed position, or it silently skips transactions
/// (`SnapBuildFindSnapshot`, snapbuild.c, 15.18). So the snapshots up to there belong to the slot. Decoding writes the later
/// ones again.
pub fn read_slot(pgdata: &Path, state_file: &Path) -> Result<(SlotState, ReplicationSlot)> {
    let content = fs::read(state_file).map_err(Failure::file("read", state_file))?;
    let state = SlotState::parse(&content).ok_or_else(|| {
        Failure::new(format!(
            "replication slot file \"{}\" is damaged",
            state_file.display()
        ))
    })?;
    let snapshots = match state.restart_lsn {
        Some(restart) if state.is_logical => read_snapshots(pgdata, restart..=state.highest_lsn)?,
        _ => BTreeMap::new(),
    };
    let slot = ReplicationSlot {
        restart_lsn: state.restart_lsn,
        state: content,
        snapshots,
    };
    Ok((state, slot))
}

/// Reads the persistent slots of a stopped cluster.
pub fn read_slots(pgdata: &Path) -> Result<Slots> {
    let mut slots = Slots::new();
    for entry in read_directory(&pgdata.join(SLOTS_DIRECTORY))? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_slot_name(&name) && entry.path().is_dir() {
            let (state, slot) = read_slot(pgdata, &entry.path().join("state"))?;
            if state.is_persistent {
                slots.insert(name, slot);
            }
        }
    }
    Ok(slots)
}

/// Writes slots into a directory that has none.
pub fn write_slots(pgdata: &Path, slots: &Slots) -> Result<()> {
    let write = |path: &Path, content| fs::write(path, content).map_err(Failure::file("write", path));
    for (name, slot) in slots {
        if !is_slot_name(name) {
            return Err(Failure::new(format!("invalid replication slot name \"{name}\"")));
        }
        let directory = pgdata.join(SLOTS_DIRECTORY).join(name);
        fs::create_dir(&directory).map_err(Failure::file("create directory", &directory))?;
        write(&directory.join("state"), &slot.state)?;
        for (lsn, content) in &slot.snapshots {
            write(
                &pgdata.join(SNAPSHOTS_DIRECTORY).join(snapshot_name(*lsn)),
                content,
            )?;
        }
    }
    Ok(())
}

fn read_snapshots(pgdata: &Path, range: RangeInclusive<Lsn>) -> Result<BTreeMap<Lsn, Vec<u8>>> {
    let mut snapshots = BTreeMap::new();
    for entry in read_directory(&pgdata.join(SNAPSHOTS_DIRECTORY))? {
        let lsn = entry.file_name().to_str().and_then(snapshot_lsn);
        if let Some(lsn) = lsn.filter(|lsn| range.contains(lsn)) {
            let path = entry.path();
            snapshots.insert(lsn, fs::read(&path).map_err(Failure::file("read", &path))?);
        }
    }
    Ok(snapshots)
}

/// Returns the name that `SnapBuildSerialize` (snapbuild.c, 15.18) gives a snapshot.
fn snapshot_name(lsn: Lsn) -> String {
    format!("{:X}-{:X}.snap", lsn.0 >> 32, lsn.0 & 0xFFFF_FFFF)
}

fn snapshot_lsn(name: &str) -> Option<Lsn> {
    name.strip_suffix(".snap")?.replace('-', "/").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_snapshots_in_the_range_are_read() {
        let pgdata = tempfile::tempdir().unwrap();
        let directory = pgdata.path().join(SNAPSHOTS_DIRECTORY);
        fs::create_dir_all(&directory).unwrap();
        for name in [
            "0-98.snap",
            "0-A0.snap",
            "0-B0.snap.77.tmp",
            "1-8.snap",
            "1-10.snap",
        ] {
            fs::write(directory.join(name), name).unwrap();
        }
        let read = read_snapshots(pgdata.path(), Lsn(0xA0)..=Lsn(0x1_0000_0008)).unwrap();
        let names: Vec<String> = read.into_keys().map(snapshot_name).collect();
        assert_eq!(names, ["0-A0.snap", "1-8.snap"]);
    }

    #[test]
    fn a_name_from_a_node_does_not_lead_out_of_the_directory() {
        let pgdata = tempfile::tempdir().unwrap();
        fs::create_dir(pgdata.path().join(SLOTS_DIRECTORY)).unwrap();
        let slots = Slots::from([("../x".to_owned(), ReplicationSlot::default())]);
        assert!(write_slots(pgdata.path(), &slots).is_err());
    }
}
