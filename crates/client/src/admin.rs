//! Requests that manage one node and its segments.

use std::time::Duration;

use proto::convert::{uuid_from_wire, uuid_to_wire};
use proto::v1;
use quorum::RequestContext;
use quorum::segment::CreateRequest;
use tonic::{Response, Status};
use types::{Renaming, SegmentId, VolumeId, VolumeName};
use uuid::Uuid;

use crate::channel::NodeClient;
use crate::error::within;
use crate::{CallError, ConfigError, NodeHealth, Timeouts, Transport};

/// A connection to a node's `Admin` service.
#[derive(Clone, Debug)]
pub struct NodeAdmin {
    node: NodeClient,
    timeouts: Timeouts,
}

impl NodeAdmin {
    /// Must be called inside a tokio runtime. The first request connects.
    ///
    /// # Errors
    /// The address or the transport is invalid.
    pub fn new(address: &str, transport: &Transport) -> Result<NodeAdmin, ConfigError> {
        Ok(NodeAdmin {
            node: NodeClient::new(address, transport)?,
            timeouts: transport.timeouts,
        })
    }

    /// Creates an empty segment that will get `needed_bytes` of pages. Every call creates another one.
    ///
    /// # Errors
    /// The call fails, or the node refuses with `NoSpace` because it is draining or has too little room.
    pub async fn new_segment(
        &self,
        volume: VolumeId,
        name: Option<&VolumeName>,
        needed_bytes: u64,
    ) -> Result<SegmentId, CallError> {
        self.request_segment(volume, name, needed_bytes, false).await
    }

    /// The segment of a drill is not archived.
    pub(crate) async fn request_segment(
        &self,
        volume: VolumeId,
        name: Option<&VolumeName>,
        needed_bytes: u64,
        is_drill: bool,
    ) -> Result<SegmentId, CallError> {
        let request = v1::NewSegmentRequest {
            is_drill,
            volume: uuid_to_wire(volume.0),
            needed_bytes,
            volume_name: name.map(ToString::to_string),
        };
        let reply = within(self.patience(), self.node.admin().new_segment(request)).await?;
        accepted(reply.refused)?;
        Ok(SegmentId(uuid_from_wire(&reply.segment, "the segment")?))
    }

    /// Gives a new segment its volume's membership. The call may be repeated.
    ///
    /// # Errors
    /// The call fails, or the segment is gone or has another membership.
    pub async fn assign_segment(&self, request: CreateRequest) -> Result<(), CallError> {
        let request = v1::AssignSegmentRequest::from(request);
        accepted(
            within(self.patience(), self.node.admin().assign_segment(request))
                .await?
                .refused,
        )
    }

    /// Retires a segment that the context's membership does not name. The call may be repeated.
    ///
    /// # Errors
    /// The call fails, or the segment knows a higher epoch or membership.
    pub async fn retire_segment(&self, context: RequestContext) -> Result<(), CallError> {
        let request = v1::RetireSegmentRequest {
            context: Some(context.into()),
        };
        accepted(
            within(self.patience(), self.node.admin().retire_segment(request))
                .await?
                .refused,
        )
    }

    /// Deletes a segment and its files. The call may be repeated.
    ///
    /// # Errors
    /// The call fails, or the lease of the segment's owner has not ended.
    pub async fn delete_segment(&self, volume: VolumeId, segment: SegmentId) -> Result<(), CallError> {
        self.delete(volume, segment, false).await
    }

    /// Deletes a segment unless it has a base.
    pub(crate) async fn delete_empty_segment(
        &self,
        volume: VolumeId,
        segment: SegmentId,
    ) -> Result<(), CallError> {
        self.delete(volume, segment, true).await
    }

    /// Sets whether the node refuses new segments.
    ///
    /// # Errors
    /// The call fails, or is not permitted.
    pub async fn set_draining(&self, is_draining: bool) -> Result<(), CallError> {
        let request = v1::SetDrainingRequest { is_draining };
        accepted(
            within(self.patience(), self.node.admin().set_draining(request))
                .await?
                .refused,
        )
    }

    /// Returns the node's release, resources and credentials, or `None` for a node of 0.1.0.
    ///
    /// # Errors
    /// The call fails.
    pub async fn health(&self) -> Result<Option<NodeHealth>, CallError> {
        let reply = self
            .if_implemented(self.node.admin().get_health(v1::HealthRequest {}))
            .await?;
        Ok(reply.map(NodeHealth::try_from).transpose()?)
    }

    /// Returns `None` if the node does not answer, or is older than 0.3.0.
    #[doc(hidden)]
    pub async fn needs_tokens(&self) -> Option<bool> {
        let call = async {
            let reply = self.node.admin().get_health(v1::HealthRequest {}).await?;
            let header = reply.metadata().get(proto::NEEDS_TOKENS_HEADER);
            Ok(Response::new(header.map(|value| value == "1")))
        };
        self.if_implemented(call).await.ok()??
    }

    /// Returns false if another client has the lock, and `None` if the node does not take part.
    pub(crate) async fn lock_name(&self, name: &VolumeName, holder: Uuid, is_release: bool) -> Option<bool> {
        let request = v1::LockNameRequest {
            name: name.to_string(),
            holder: uuid_to_wire(holder),
            is_release,
        };
        let reply = self.if_implemented(self.node.admin().lock_name(request)).await;
        Some(reply.ok()??.is_granted)
    }

    pub(crate) async fn rename(
        &self,
        volume: VolumeId,
        segment: SegmentId,
        renaming: &Renaming,
    ) -> Result<(), CallError> {
        let request = v1::RenameVolumeRequest {
            volume: uuid_to_wire(volume.0),
            segment: uuid_to_wire(segment.0),
            renaming: Some(renaming.clone().into()),
        };
        match self
            .if_implemented(self.node.admin().rename_volume(request))
            .await?
        {
            Some(reply) => accepted(reply.refused),
            None => Err(CallError::Incompatible(
                "renaming needs a newer quorumd".to_owned(),
            )),
        }
    }

    /// Makes a call that older nodes lack.
    async fn if_implemented<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Option<T>, CallError> {
        self.node.resolve().await?;
        crate::error::if_implemented(self.patience(), call).await
    }

    async fn delete(
        &self,
        volume: VolumeId,
        segment: SegmentId,
        only_if_empty: bool,
    ) -> Result<(), CallError> {
        let request = v1::DeleteSegmentRequest {
            volume: uuid_to_wire(volume.0),
            segment: uuid_to_wire(segment.0),
            only_if_empty,
        };
        // The node answers when it has removed the files.
        let patience = self.patience() + self.timeouts.stall;
        accepted(
            within(patience, self.node.admin().delete_segment(request))
                .await?
                .refused,
        )
    }

    fn patience(&self) -> Duration {
        self.timeouts.connect + self.timeouts.request
    }
}

fn accepted(refused: Option<v1::Refused>) -> Result<(), CallError> {
    refused.map_or(Ok(()), |refused| Err(CallError::refusal(refused)))
}
