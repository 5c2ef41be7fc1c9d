//! Conversions for the messages about followers.

use std::time::Duration;

use quorum::follow::{
    FollowerListing, FollowerReport, FollowerState, LossBound, MAX_MESSAGE_BYTES, SavedBound, SourceWriter,
};
use quorum::succession::MAX_HOST_BYTES;
use types::{Lineage, Lsn, Replication, SourceVolume, VolumeId};

use super::succession::{limited, microseconds};
use super::{WireError, history_from_wire, history_to_wire, uuid_from_wire, uuid_to_wire};
use crate::v1;

/// Reads a lineage.
///
/// # Errors
/// The entries are missing, or out of order.
pub fn lineage_from_wire(entries: Vec<v1::HistoryEntry>) -> Result<Lineage, WireError> {
    Lineage::new(history_from_wire(entries)?).ok_or(WireError::Missing("the lineage"))
}

impl From<Replication> for v1::Replication {
    fn from(replication: Replication) -> v1::Replication {
        let source = replication.source;
        v1::Replication {
            source: source.as_ref().map(|source| uuid_to_wire(source.volume.0)),
            source_nodes: source.map(|source| source.nodes).unwrap_or_default(),
            lineage: history_to_wire(replication.lineage.history()),
            is_clone: replication.is_clone,
            forced_at_lsn: replication.forced_at.map(|lsn| lsn.0),
        }
    }
}

impl TryFrom<v1::Replication> for Replication {
    type Error = WireError;
    fn try_from(wire: v1::Replication) -> Result<Replication, WireError> {
        let source = wire.source.map(|uuid| uuid_from_wire(&uuid, "the source"));
        Ok(Replication {
            source: source.transpose()?.map(|uuid| SourceVolume {
                volume: VolumeId(uuid),
                nodes: wire.source_nodes,
            }),
            lineage: lineage_from_wire(wire.lineage)?,
            is_clone: wire.is_clone,
            forced_at: wire.forced_at_lsn.map(Lsn),
        })
    }
}

impl From<SavedBound> for v1::SavedBound {
    fn from(SavedBound { number, bound }: SavedBound) -> v1::SavedBound {
        v1::SavedBound {
            number,
            follower: bound.map(|bound| uuid_to_wire(bound.follower.0)),
            max_loss_us: bound.map_or(0, |bound| microseconds(bound.max_loss)),
        }
    }
}

impl TryFrom<v1::SavedBound> for SavedBound {
    type Error = WireError;
    fn try_from(wire: v1::SavedBound) -> Result<SavedBound, WireError> {
        let follower = wire
            .follower
            .map(|uuid| uuid_from_wire(&uuid, "the bound's follower"));
        Ok(SavedBound {
            number: wire.number,
            bound: follower.transpose()?.map(|uuid| LossBound {
                follower: VolumeId(uuid),
                max_loss: Duration::from_micros(wire.max_loss_us),
            }),
        })
    }
}

impl From<SourceWriter> for v1::SourceWriter {
    fn from(writer: SourceWriter) -> v1::SourceWriter {
        v1::SourceWriter {
            volume: uuid_to_wire(writer.volume.0),
            host: writer.host,
            port: writer.port.into(),
        }
    }
}

impl TryFrom<v1::SourceWriter> for SourceWriter {
    type Error = WireError;
    fn try_from(wire: v1::SourceWriter) -> Result<SourceWriter, WireError> {
        Ok(SourceWriter {
            volume: VolumeId(uuid_from_wire(&wire.volume, "the writer's volume")?),
            host: limited(wire.host, MAX_HOST_BYTES, "the length of the writer's host")?,
            port: wire.port.try_into().map_err(|_| WireError::OutOfRange {
                what: "the writer's port",
                value: wire.port.into(),
            })?,
        })
    }
}

impl From<FollowerReport> for v1::FollowerReport {
    fn from(mut report: FollowerReport) -> v1::FollowerReport {
        report
            .message
            .truncate(report.message.floor_char_boundary(MAX_MESSAGE_BYTES));
        v1::FollowerReport {
            volume: uuid_to_wire(report.volume.0),
            name: report.name,
            source: uuid_to_wire(report.source.0),
            state: match report.state {
                FollowerState::Streaming => v1::FollowerState::Streaming,
                FollowerState::Disconnected => v1::FollowerState::Disconnected,
                FollowerState::Diverged => v1::FollowerState::Diverged,
                FollowerState::Gap => v1::FollowerState::Gap,
            }
            .into(),
            message: report.message,
            vdl: report.vdl.0,
            source_vdl: report.source_vdl.0,
            source_silence_us: microseconds(report.source_silence),
            lag_us: microseconds(report.lag),
            writer: report.writer.map(Into::into),
        }
    }
}

impl TryFrom<v1::FollowerReport> for FollowerReport {
    type Error = WireError;
    fn try_from(wire: v1::FollowerReport) -> Result<FollowerReport, WireError> {
        Ok(FollowerReport {
            state: match wire.state() {
                v1::FollowerState::Streaming => FollowerState::Streaming,
                v1::FollowerState::Disconnected => FollowerState::Disconnected,
                v1::FollowerState::Diverged => FollowerState::Diverged,
                v1::FollowerState::Gap => FollowerState::Gap,
            },
            volume: VolumeId(uuid_from_wire(&wire.volume, "the follower")?),
            name: limited(wire.name, MAX_MESSAGE_BYTES, "the length of the follower's name")?,
            source: VolumeId(uuid_from_wire(&wire.source, "the source")?),
            message: limited(wire.message, MAX_MESSAGE_BYTES, "the length of the message")?,
            vdl: Lsn(wire.vdl),
            source_vdl: Lsn(wire.source_vdl),
            source_silence: Duration::from_micros(wire.source_silence_us),
            lag: Duration::from_micros(wire.lag_us),
            writer: wire.writer.map(SourceWriter::try_from).transpose()?,
        })
    }
}

impl From<FollowerListing> for v1::FollowerListing {
    fn from(listing: FollowerListing) -> v1::FollowerListing {
        v1::FollowerListing {
            report: Some(listing.report.into()),
            age_us: microseconds(listing.age),
            may_write: listing.may_write,
        }
    }
}

impl TryFrom<v1::FollowerListing> for FollowerListing {
    type Error = WireError;
    fn try_from(wire: v1::FollowerListing) -> Result<FollowerListing, WireError> {
        Ok(FollowerListing {
            report: wire
                .report
                .ok_or(WireError::Missing("a follower's report"))?
                .try_into()?,
            age: Duration::from_micros(wire.age_us),
            may_write: wire.may_write,
        })
    }
}
