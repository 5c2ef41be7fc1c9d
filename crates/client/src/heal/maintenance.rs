//! Healing by a tool: an epoch for a volume that has no server, and orders for the holder of one.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::convert::uuid_to_wire;
use proto::v1;
use quorum::RequestContext;
use types::{Epoch, Membership, Owner, SegmentId, ShareCount, VolumeId};

use super::Healer;
use crate::channel::NodeClient;
use crate::error::within;
use crate::{
    AppendLimits, Appender, Attachment, CallError, ClientConfig, NoWalSource, OwnFiles, TakeError,
    TakeRequest, Taken, Transport, take_volume,
};

/// A maintainer's epoch. Any server that starts takes the volume from it without a wait.
pub struct Maintenance {
    pub healer: Healer,
    appender: Appender,
}

impl Maintenance {
    /// Takes the volume and starts healing. Returns `None` if a server holds the volume, or if it has no content.
    ///
    /// # Errors
    /// As for [`take_volume`].
    pub async fn begin(
        config: &ClientConfig,
        replace_after: Option<Duration>,
    ) -> Result<Option<Maintenance>, TakeError> {
        let request = TakeRequest {
            owner: Owner::maintainer(),
            last_held_epoch: 0,
            force: false,
            expected_system_identifier: None,
            files: OwnFiles::Cache,
        };
        let attachment = match take_volume(config, request, &|_| {}).await {
            Ok(Taken::Ready(ready)) => ready.attachment,
            Ok(Taken::Empty(_)) | Err(TakeError::OwnerAlive { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let (end, transport) = (attachment.vdl, config.transport.clone());
        let appender = Appender::start(
            attachment,
            end,
            Arc::new(NoWalSource),
            AppendLimits::DEFAULT,
            transport,
        )?;
        appender.look_at(config.nodes.clone());
        let healer = Healer::start(&appender, replace_after, |_| Ok(()));
        Ok(Some(Maintenance { healer, appender }))
    }

    /// Whether another owner has asked for the volume.
    pub fn is_over(&self) -> bool {
        self.appender.is_contested()
    }
}

/// Orders the holder of the volume to replace `member` with a segment on the node at `address`. The members pass the order on.
/// It expires within seconds unless the change has begun, so the caller repeats it.
///
/// # Errors
/// The failure of one of the members, if none has accepted the order.
pub async fn order_replacement(
    volume: &Attachment,
    member: SegmentId,
    address: &str,
    transport: &Transport,
) -> Result<(), CallError> {
    let order = v1::ReplacementOrder {
        member: uuid_to_wire(member.0),
        address: address.to_owned(),
    };
    pass_on(volume.volume, &volume.membership, transport, |node, context| {
        let (context, order) = (Some(context), Some(order.clone()));
        async move {
            node.segment()
                .order_replacement(v1::OrderReplacementRequest { context, order })
                .await
        }
    })
    .await
}

/// Orders the holder of the volume to split it into `count` shares. It looks for spare nodes at `addresses`, too. The order expires like that
/// of [`order_replacement`], and nothing is checked: see [`crate::split_volume`].
///
/// # Errors
/// As for [`order_replacement`].
pub async fn order_split(
    volume: &Attachment,
    count: ShareCount,
    addresses: &[String],
    transport: &Transport,
) -> Result<(), CallError> {
    send_split_order(
        volume.volume,
        &volume.membership,
        Some(count),
        addresses,
        transport,
    )
    .await
}

/// Without a `count`, the holder only learns the addresses.
pub(crate) async fn send_split_order(
    volume: VolumeId,
    membership: &Membership,
    count: Option<ShareCount>,
    addresses: &[String],
    transport: &Transport,
) -> Result<(), CallError> {
    let order = v1::SplitOrder {
        share_count: count.map(ShareCount::get),
        addresses: addresses.to_vec(),
    };
    pass_on(volume, membership, transport, |node, context| {
        let (context, order) = (Some(context), Some(order.clone()));
        async move {
            node.segment()
                .order_split(v1::OrderSplitRequest { context, order })
                .await
        }
    })
    .await
}

/// Leaves an order with each voter. Succeeds if one of them accepts it.
async fn pass_on<F: Future<Output = Result<tonic::Response<v1::OrderReplacementReply>, tonic::Status>>>(
    volume: VolumeId,
    membership: &Membership,
    transport: &Transport,
    call: impl Fn(NodeClient, v1::Context) -> F,
) -> Result<(), CallError> {
    let mut calls = Vec::new();
    for messenger in &membership.members {
        let context = RequestContext {
            volume,
            epoch: Epoch::NONE,
            membership_version: membership.version,
            segment: messenger.segment,
        };
        let sending = NodeClient::new(&messenger.address, transport).map(|node| call(node, context.into()));
        calls.push(async move {
            let sending = sending.map_err(|error| CallError::Unreachable(error.to_string()))?;
            let reply = within(transport.timeouts.connect, sending).await?;
            reply
                .refused
                .map_or(Ok(()), |refused| Err(CallError::refusal(refused)))
        });
    }
    join_all(calls)
        .await
        .into_iter()
        .reduce(Result::or)
        .unwrap_or(Ok(()))
}
