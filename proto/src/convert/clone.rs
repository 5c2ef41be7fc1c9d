//! Conversions for `Admin.CloneSegment`.

use quorum::RequestContext;
use quorum::fork::{Fork, Offer};
use types::{Lsn, SegmentId, VolumeId, VolumeName};

use super::{WireError, history_from_wire, history_to_wire, uuid_from_wire, uuid_to_wire};
use crate::v1::{clone_reply, clone_step};

/// A request for an offer. The token is left out, so that it is never logged.
#[derive(Clone, Debug)]
pub struct CloneRequest {
    /// Names the original segment.
    pub context: RequestContext,
    pub clone: VolumeId,
    pub name: Option<VolumeName>,
    pub system_identifier: u64,
    pub until: Option<Lsn>,
    pub is_archive_exempt: bool,
}

impl TryFrom<clone_step::Begin> for CloneRequest {
    type Error = WireError;

    fn try_from(wire: clone_step::Begin) -> Result<CloneRequest, WireError> {
        Ok(CloneRequest {
            context: wire
                .context
                .ok_or(WireError::Missing("the context"))?
                .try_into()?,
            clone: VolumeId(uuid_from_wire(&wire.clone, "the clone")?),
            name: wire.name.map(VolumeName::try_from).transpose()?,
            system_identifier: wire.system_identifier,
            until: wire.until_lsn.map(Lsn),
            is_archive_exempt: wire.is_archive_exempt,
        })
    }
}

impl From<CloneRequest> for clone_step::Begin {
    fn from(request: CloneRequest) -> clone_step::Begin {
        clone_step::Begin {
            context: Some(request.context.into()),
            clone: uuid_to_wire(request.clone.0),
            name: request.name.map(|name| name.to_string()),
            system_identifier: request.system_identifier,
            until_lsn: request.until.map(|lsn| lsn.0),
            clone_token: None,
            is_archive_exempt: request.is_archive_exempt,
        }
    }
}

impl TryFrom<clone_reply::Offer> for Offer {
    type Error = WireError;

    fn try_from(wire: clone_reply::Offer) -> Result<Offer, WireError> {
        Ok(Offer {
            original: SegmentId(uuid_from_wire(&wire.original, "the original")?),
            segment: SegmentId(uuid_from_wire(&wire.segment, "the segment")?),
            log: wire.log.ok_or(WireError::Missing("the log"))?.try_into()?,
            pages_at: wire.pages_lsn.map(Lsn),
            end: Lsn(wire.end_lsn),
        })
    }
}

impl From<Offer> for clone_reply::Offer {
    fn from(offer: Offer) -> clone_reply::Offer {
        clone_reply::Offer {
            original: uuid_to_wire(offer.original.0),
            segment: uuid_to_wire(offer.segment.0),
            log: Some(offer.log.into()),
            pages_lsn: offer.pages_at.map(|lsn| lsn.0),
            end_lsn: offer.end.0,
        }
    }
}

impl TryFrom<clone_step::Fork> for Fork {
    type Error = WireError;

    fn try_from(wire: clone_step::Fork) -> Result<Fork, WireError> {
        Ok(Fork {
            history: history_from_wire(wire.history)?,
            membership: wire
                .membership
                .ok_or(WireError::Missing("the membership"))?
                .try_into()?,
            shortest_log: Lsn(wire.shortest_log_lsn),
        })
    }
}

impl From<Fork> for clone_step::Fork {
    fn from(fork: Fork) -> clone_step::Fork {
        clone_step::Fork {
            history: history_to_wire(&fork.history),
            membership: Some(fork.membership.into()),
            shortest_log_lsn: fork.shortest_log.0,
        }
    }
}
