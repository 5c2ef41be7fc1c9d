//! One call of `Admin.CloneSegment`.

use std::time::{Duration, Instant};

use proto::convert::CloneRequest;
use proto::v1;
use proto::v1::clone_reply::Reply;
use proto::v1::clone_step::{Begin, Step};
use quorum::fork::{Fork, Offer};
use token::TokenFile;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use types::{Lsn, VolumeId};

use crate::channel::NodeClient;
use crate::error::within;
use crate::probe::status;
use crate::{CallError, Timeouts, Transport};

/// How often to ask for the status of a segment whose call has broken.
const POLL: Duration = Duration::from_millis(250);

/// A call whose node has made an offer.
pub(super) struct CloneCall {
    steps: mpsc::Sender<Step>,
    replies: Streaming<v1::CloneReply>,
    node: NodeClient,
    timeouts: Timeouts,
}

impl CloneCall {
    pub async fn begin(
        address: &str,
        transport: &Transport,
        request: CloneRequest,
        token: Option<&TokenFile>,
    ) -> Result<(CloneCall, Offer), CallError> {
        let original = request.context.segment;
        let node =
            NodeClient::new(address, transport).map_err(|error| CallError::Unreachable(error.to_string()))?;
        // A token is never sent in the clear.
        let token = token
            .filter(|_| transport.tls.is_some())
            .map(TokenFile::token)
            .transpose();
        let token = token.map_err(|error| CallError::NotAllowed(error.to_string()))?;
        let begin = Step::Begin(Begin {
            clone_token: token.as_deref().map(str::to_owned),
            ..request.into()
        });
        let (steps, later) = mpsc::channel(1);
        let stream = tokio_stream::once(begin)
            .chain(ReceiverStream::new(later))
            .map(|step| v1::CloneStep { step: Some(step) });
        let timeouts = transport.timeouts;
        let replies = within(
            timeouts.connect + timeouts.request,
            node.admin().clone_segment(stream),
        )
        .await?;
        let mut call = CloneCall {
            steps,
            replies,
            node,
            timeouts,
        };
        let reply = tokio::time::timeout(timeouts.stall, call.next()).await;
        match reply.map_err(|_| CallError::TimedOut(timeouts.stall))?? {
            Reply::Offer(offer) if offer.original == original.0.as_bytes()[..] => {
                Ok((call, offer.try_into()?))
            }
            _ => Err(CallError::Malformed("expected the segment's offer".to_owned())),
        }
    }

    /// Waits as long as the node lives, because the time depends on the log that it has to index.
    pub async fn complete(mut self, fork: &Fork, volume: VolumeId, offer: &Offer) -> Result<(), CallError> {
        // If the call has ended, the reply has the reason.
        drop(self.steps.send(Step::Fork(fork.clone().into())).await);
        match self.next().await {
            Ok(Reply::Ready(_)) => Ok(()),
            Ok(_) => Err(CallError::Malformed("a second offer".to_owned())),
            Err(error @ (CallError::Broken(_) | CallError::Unreachable(_))) => {
                match self.watch(fork.lsn(), volume, offer).await {
                    true => Ok(()),
                    false => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Follows the new segment by its status, because the node completes it even if the call has broken. Returns whether it
    /// has become ready, or false when it makes no progress.
    async fn watch(&self, lsn: Lsn, volume: VolumeId, offer: &Offer) -> bool {
        let mut last_progress = (None, Instant::now());
        while last_progress.1.elapsed() < self.timeouts.stall {
            let status = status(&self.node, Some(volume), &self.timeouts).await;
            if let Some(segment) = status.as_ref().ok().and_then(|node| node.segment(offer.segment)) {
                let is_indexed = offer.pages_at.is_none() || segment.indexed_lsn >= lsn;
                if segment.started == segment.promised && is_indexed {
                    return true;
                }
                let progress = Some((
                    segment.scl,
                    segment.indexed_lsn,
                    segment.counters.page_store_bytes,
                ));
                if progress != last_progress.0 {
                    last_progress = (progress, Instant::now());
                }
            }
            tokio::time::sleep(POLL).await;
        }
        false
    }

    async fn next(&mut self) -> Result<Reply, CallError> {
        match self.replies.message().await?.and_then(|message| message.reply) {
            Some(Reply::Refused(refused)) => Err(CallError::refusal(refused)),
            Some(reply) => Ok(reply),
            None => Err(CallError::Broken("the call ended without a reply".to_owned())),
        }
    }
}
