//! A replication slot's state file (`ReplicationSlotOnDisk`, slot.c, 15.18 and 17.12).
//!
//! ```text
//!  0 magic   4 CRC of the rest   8 version   12 length   16 name   80 database   84 persistency   88 xmin
//!  92 catalog_xmin   96 restart_lsn   104 invalidation   112 confirmed_flush   120 two_phase_at   128 two_phase, plugin
//! ```

use types::{Lsn, PgMajor};

use crate::version::Version;

const FILE_BYTES: usize = 200;
const MAGIC: u32 = 0x0105_1CA1;
/// `RS_PERSISTENT`.
const PERSISTENT: u32 = 0;

/// The fields of a slot that determine what it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlotState {
    pub is_logical: bool,
    /// False for a temporary slot, and for a logical one that is still being created.
    pub is_persistent: bool,
    /// `None` if the slot has not reserved WAL yet, or has been invalidated.
    pub restart_lsn: Option<Lsn>,
    /// The highest position that the slot refers to.
    pub highest_lsn: Lsn,
}

impl SlotState {
    /// Makes a physical slot one that has never been used, without `xmin`, `catalog_xmin` and `restart_lsn`. Returns false, and
    /// changes nothing, for any other file.
    pub fn release_physical(file: &mut [u8]) -> bool {
        if SlotState::parse(file).is_none_or(|state| state.is_logical) {
            return false;
        }
        file[88..104].fill(0);
        let checksum = crc32c::crc32c(&file[8..]);
        file[4..8].copy_from_slice(&checksum.to_le_bytes());
        true
    }

    /// Returns `None` if the bytes are not an intact state file.
    pub fn parse(file: &[u8]) -> Option<SlotState> {
        let file: &[u8; FILE_BYTES] = file.try_into().ok()?;
        let word = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| file[at + byte]));
        let lsn = |at: usize| Lsn(u64::from_le_bytes(std::array::from_fn(|byte| file[at + byte])));
        let is_intact = word(0) == MAGIC && word(4) == crc32c::crc32c(&file[8..]);
        let version = PgMajor::ALL
            .into_iter()
            .map(Version::of)
            .find(|version| version.slot_version == word(8))?;
        let is_invalidated = version.has_slot_invalidation_cause && word(104) != 0;
        is_intact.then(|| SlotState {
            is_logical: word(80) != 0,
            is_persistent: word(84) == PERSISTENT,
            restart_lsn: Some(lsn(96)).filter(|lsn| lsn.is_valid() && !is_invalidated),
            highest_lsn: lsn(96).max(lsn(112)).max(lsn(120)),
        })
    }
}
