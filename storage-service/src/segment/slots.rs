//! This segment's copy of the volume's replication slots (`quorum::slots`).
//!
//! ```text
//! slots    MAGIC, the message SavedSlots, CRC-32C of both        replaced as a whole
//! ```
//! While the file is damaged, the segment answers no load and keeps its whole log for the slots that it may have had.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use proto::convert::{decode_slots, encode_slots};
use quorum::slots::{SavedSlots, SlotsVersion, lowest_restart_lsn};
use quorum::{Refusal, Refused, RequestContext};
use types::Lsn;

use super::Segment;
use crate::disk::{Disk, is_no_space};

const FILE_NAME: &str = "slots";
/// Ends with the version of the format.
const MAGIC: &[u8] = b"PGQSLOT1";

/// The file, and its content in memory.
pub(super) struct SlotsFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// `None` while the file is damaged. Locked while the file is written.
    saved: Mutex<Option<Arc<SavedSlots>>>,
}

impl SlotsFile {
    /// Reads the file. The directory must have been synced, so that the content is durable.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> SlotsFile {
        let path = dir.join(FILE_NAME);
        let read = disk.read(&path).and_then(|stored| match stored {
            Some(stored) => decode(&stored).ok_or_else(|| io::Error::other("it is damaged")),
            None => Ok(SavedSlots::default()),
        });
        if let Err(error) = &read {
            tracing::error!(
                "{} cannot be read and will be copied from the peers: {error}",
                path.display()
            );
        }
        SlotsFile {
            disk,
            path,
            saved: Mutex::new(read.ok().map(Arc::new)),
        }
    }

    pub fn saved(&self) -> Option<Arc<SavedSlots>> {
        self.saved.lock().clone()
    }

    /// Makes `new` durable, unless this or a newer version is.
    fn persist(&self, new: SavedSlots) -> io::Result<()> {
        let mut saved = self.saved.lock();
        if saved.as_ref().is_none_or(|old| old.version < new.version) {
            self.disk.replace(&self.path, &encode(&new))?;
            *saved = Some(Arc::new(new));
        }
        Ok(())
    }
}

fn encode(saved: &SavedSlots) -> Vec<u8> {
    let mut stored = [MAGIC, &encode_slots(saved)].concat();
    stored.extend(crc32c::crc32c(&stored).to_le_bytes());
    stored
}

fn decode(stored: &[u8]) -> Option<SavedSlots> {
    decode_slots(verified(stored)?.strip_prefix(MAGIC)?)
}

/// Returns the bytes before the checksum, if it is right.
pub(super) fn verified(stored: &[u8]) -> Option<&[u8]> {
    let (content, checksum) = stored.split_last_chunk::<4>()?;
    (crc32c::crc32c(content) == u32::from_le_bytes(*checksum)).then_some(content)
}

/// Returns the format and the path of the file in a segment's directory, if a later release has written it.
pub(crate) fn newer_slots_format(dir: &Path) -> Option<(u32, PathBuf)> {
    let path = dir.join(FILE_NAME);
    let stored = std::fs::read(&path).ok()?;
    let (known, prefix) = MAGIC.split_last()?;
    let found = verified(&stored)?.strip_prefix(prefix)?.first()?;
    (found > known).then(|| (u32::from(found - b'0'), path))
}

/// These functions block.
impl Segment {
    /// Returns the slots, to the holder of the current epoch or to an observer without one.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn load_slots(&self, context: &RequestContext) -> Result<Arc<SavedSlots>, Box<Refused>> {
        if context.epoch.is_some() {
            self.check_current(context)?;
        } else {
            self.check_context(context)?;
            self.with_machine(|machine| machine.check_undamaged(self.now()))?;
        }
        let damaged = || self.refuse_slots(Refusal::Damaged, "its file is damaged");
        self.slots.saved().ok_or_else(damaged)
    }

    /// Persists the writer's slots.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn save_slots(&self, context: &RequestContext, saved: SavedSlots) -> Result<(), Box<Refused>> {
        // No promise comes between the check and the write. The next writer's load would miss an acknowledged save.
        let _control = self.control.lock();
        self.check_current(context)?;
        // Otherwise the save could miss a new set, to which the slots have already been copied.
        self.with_machine(|machine| machine.check_membership(context, self.now()))?;
        self.slots.persist(saved).map_err(|error| {
            let reason = if is_no_space(&error) {
                Refusal::NoSpace
            } else {
                Refusal::Damaged
            };
            self.refuse_slots(reason, &error.to_string())
        })
    }

    /// Persists a peer's slots if they are newer. This needs no epoch, because nothing is acknowledged to a writer.
    ///
    /// # Errors
    /// The disk fails.
    pub fn adopt_slots(&self, saved: SavedSlots) -> io::Result<()> {
        self.slots.persist(saved)
    }

    /// Returns the version of the slots, or `None` if their file is damaged.
    pub fn slots_version(&self) -> Option<SlotsVersion> {
        self.slots.saved().map(|saved| saved.version)
    }

    /// Returns the start of the oldest WAL segment that a slot needs.
    pub(super) fn needed_by_slots(&self) -> Lsn {
        let base = self.with_machine(|machine| machine.meta().base);
        let (Some(saved), Some(base)) = (self.slots.saved(), base) else {
            return Lsn::INVALID;
        };
        let segment_bytes = u64::from(base.facts.wal_segment_bytes);
        lowest_restart_lsn(&saved.slots).map_or(Lsn::MAX, |lsn| Lsn(lsn.0 - lsn.0 % segment_bytes))
    }

    pub(super) fn check_current(&self, context: &RequestContext) -> Result<(), Box<Refused>> {
        self.check_context(context)?;
        self.with_machine(|machine| machine.check_started(context.epoch, self.now()))
    }

    fn refuse_slots(&self, reason: Refusal, problem: &str) -> Box<Refused> {
        let message = format!(
            "node {} cannot keep replication slots: {problem}",
            self.settings.node
        );
        self.with_machine(|machine| machine.refuse(reason, self.now(), message))
    }
}

#[cfg(test)]
mod tests {
    use quorum::slots::ReplicationSlot;

    use super::*;
    use crate::disk::RealDisk;

    fn saved(number: u64) -> SavedSlots {
        let slot = ReplicationSlot {
            restart_lsn: Some(Lsn(number)),
            state: vec![1, 2],
            snapshots: [(Lsn(number), vec![3])].into(),
        };
        SavedSlots {
            version: SlotsVersion { epoch: 1, number },
            slots: [("s".to_owned(), slot)].into(),
        }
    }

    #[test]
    fn a_late_save_does_not_replace_a_newer_one() {
        let dir = tempfile::tempdir().unwrap();
        let open = || SlotsFile::open(Arc::new(RealDisk), dir.path());
        open().persist(saved(5)).unwrap();
        open().persist(saved(4)).unwrap();
        assert_eq!(*open().saved().unwrap(), saved(5));
    }

    #[test]
    fn a_damaged_file_does_not_pass_for_one_with_other_slots() {
        let good = encode(&saved(5));
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert_eq!(decode(&bad), None, "byte {at}");
            assert_eq!(decode(&good[..at]), None, "{at} bytes");
        }
    }
}
