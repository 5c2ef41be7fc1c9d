//! A takeover that is interrupted between its promises and its start.

use client::Attachment;
use proto::convert::promise_outcome;
use proto::v1;
use proto::v1::segment_client::SegmentClient;
use quorum::RequestContext;
use quorum::segment::PromiseRequest;
use types::{ComputeId, Epoch, Owner};
use uuid::Uuid;

/// Requests the next epoch from the first nodes, like a standby machine that then dies.
#[tokio::main(flavor = "current_thread")]
pub async fn begin_to_take_over(attachment: &Attachment, nodes: usize) {
    for member in &attachment.membership.members[..nodes] {
        let address = format!("http://{}", member.address);
        let mut node = SegmentClient::connect(address).await.expect("connect to a node");
        let request = PromiseRequest {
            context: RequestContext {
                epoch: Epoch {
                    number: attachment.epoch.number + 1,
                    writer: Uuid::from_u128(77),
                },
                ..attachment.context(member.segment)
            },
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(2)),
                description: "a standby machine".into(),
            },
            last_held_epoch: 0,
            force: true,
        };
        let promised = node.promise(v1::PromiseRequest::from(request)).await;
        let outcome = promise_outcome(promised.expect("an answer").into_inner());
        outcome.expect("it can be understood").expect("it is a promise");
    }
}
