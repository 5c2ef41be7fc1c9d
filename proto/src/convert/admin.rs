//! Conversions for `admin.proto`.

use quorum::segment::CreateRequest;
use types::{SegmentId, VolumeId};

use super::{WireError, uuid_from_wire, uuid_to_wire};
use crate::v1;

impl TryFrom<v1::AssignSegmentRequest> for CreateRequest {
    type Error = WireError;
    fn try_from(wire: v1::AssignSegmentRequest) -> Result<CreateRequest, WireError> {
        Ok(CreateRequest {
            volume: VolumeId(uuid_from_wire(&wire.volume, "the volume")?),
            system_identifier: wire.system_identifier,
            membership: wire
                .membership
                .ok_or(WireError::Missing("the membership"))?
                .try_into()?,
            segment: SegmentId(uuid_from_wire(&wire.segment, "the segment")?),
        })
    }
}

impl From<CreateRequest> for v1::AssignSegmentRequest {
    fn from(request: CreateRequest) -> v1::AssignSegmentRequest {
        v1::AssignSegmentRequest {
            volume: uuid_to_wire(request.volume.0),
            system_identifier: request.system_identifier,
            membership: Some(request.membership.into()),
            segment: uuid_to_wire(request.segment.0),
        }
    }
}
