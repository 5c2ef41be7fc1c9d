//! Replication slots.

use bytes::Bytes;
use prost::Message;
use quorum::slots::{ReplicationSlot, SavedSlots, SlotsVersion};
use types::Lsn;

use crate::v1;

impl From<SlotsVersion> for v1::SlotsVersion {
    fn from(SlotsVersion { epoch, number }: SlotsVersion) -> Self {
        v1::SlotsVersion { epoch, number }
    }
}

impl From<v1::SlotsVersion> for SlotsVersion {
    fn from(v1::SlotsVersion { epoch, number }: v1::SlotsVersion) -> Self {
        SlotsVersion { epoch, number }
    }
}

impl From<&SavedSlots> for v1::SavedSlots {
    fn from(saved: &SavedSlots) -> Self {
        let snapshot = |(lsn, content): (&Lsn, &Vec<u8>)| v1::replication_slot::Snapshot {
            lsn: lsn.0,
            content: Bytes::copy_from_slice(content),
        };
        let slots = saved.slots.iter().map(|(name, slot)| v1::ReplicationSlot {
            name: name.clone(),
            restart_lsn: slot.restart_lsn.unwrap_or(Lsn::INVALID).0,
            state: Bytes::copy_from_slice(&slot.state),
            snapshots: slot.snapshots.iter().map(snapshot).collect(),
        });
        v1::SavedSlots {
            version: Some(saved.version.into()),
            slots: slots.collect(),
        }
    }
}

impl From<v1::SavedSlots> for SavedSlots {
    fn from(saved: v1::SavedSlots) -> Self {
        let snapshot = |wire: v1::replication_slot::Snapshot| (Lsn(wire.lsn), wire.content.into());
        let slots = saved.slots.into_iter().map(|wire| {
            let slot = ReplicationSlot {
                restart_lsn: Some(Lsn(wire.restart_lsn)).filter(|lsn| lsn.is_valid()),
                state: wire.state.into(),
                snapshots: wire.snapshots.into_iter().map(snapshot).collect(),
            };
            (wire.name, slot)
        });
        SavedSlots {
            version: saved.version.unwrap_or_default().into(),
            slots: slots.collect(),
        }
    }
}

/// Returns the bytes of the message `SavedSlots`.
pub fn encode_slots(saved: &SavedSlots) -> Vec<u8> {
    v1::SavedSlots::from(saved).encode_to_vec()
}

/// Reverses [`encode_slots`]. Returns `None` if the bytes are not such a message.
pub fn decode_slots(bytes: &[u8]) -> Option<SavedSlots> {
    v1::SavedSlots::decode(bytes).ok().map(Into::into)
}
