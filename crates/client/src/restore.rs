//! Has six nodes restore a volume from their archive. Every step may be repeated, and continues where it broke off.

use std::cell::Cell;

use futures::future::join_all;
use proto::convert::{RestoreRequest, RestoreStep, uuid_from_wire};
use proto::v1;
use proto::v1::restore_reply::Reply;
use quorum::write_quorum;
use token::TokenFile;
use types::{Membership, NodeName, SegmentId, SegmentMember};

use crate::channel::NodeClient;
use crate::error::within;
use crate::{CallError, Transport};

/// A restore on the chosen nodes.
pub struct Restore {
    /// Its token permits writing to the new volume.
    pub transport: Transport,
    /// Permits reading the original.
    pub original_token: Option<TokenFile>,
    /// Its step is ignored.
    pub request: RestoreRequest,
}

/// Too many nodes have failed. The message has the reason of one of them.
#[derive(Debug, thiserror::Error)]
#[error("{failed} of the six nodes have failed; {node} {error}")]
pub struct RestoreError {
    failed: usize,
    node: NodeName,
    pub error: CallError,
}

impl Restore {
    /// Fetches pages and log, and returns the new volume's membership. A node that has failed keeps its placeholder, so
    /// healing replaces it. `progress` gets the bytes that the slowest node has.
    ///
    /// # Errors
    /// Fewer than a write quorum have succeeded.
    pub async fn fetch(
        &self,
        members: &[SegmentMember],
        progress: &dyn Fn(u64),
    ) -> Result<Membership, RestoreError> {
        let segments = self.on_all(members, RestoreStep::Fetch, progress).await?;
        let members = members
            .iter()
            .zip(segments)
            .map(|(member, segment)| SegmentMember {
                segment: segment.unwrap_or(member.segment),
                ..member.clone()
            });
        Ok(Membership::first(members.collect()))
    }

    /// Creates the segments, and waits until they serve pages. Returns the nodes that have failed. A repeated call must
    /// have the same membership. `progress` gets the bytes of log that the slowest node has indexed.
    ///
    /// # Errors
    /// Fewer than a write quorum have succeeded.
    pub async fn complete(
        &self,
        membership: &Membership,
        progress: &dyn Fn(u64),
    ) -> Result<Vec<NodeName>, RestoreError> {
        let segments = self
            .on_all(
                &membership.members,
                RestoreStep::Complete(membership.clone()),
                progress,
            )
            .await?;
        let failed = membership
            .members
            .iter()
            .zip(segments)
            .filter(|(_, segment)| segment.is_none());
        Ok(failed.map(|(member, _)| member.node.clone()).collect())
    }

    /// Removes what was fetched and has not become a segment. A node that does not answer does that after a day.
    pub async fn discard(&self, members: &[SegmentMember]) {
        drop(self.on_all(members, RestoreStep::Discard, &|_| {}).await);
    }

    async fn on_all(
        &self,
        members: &[SegmentMember],
        step: RestoreStep,
        progress: &dyn Fn(u64),
    ) -> Result<Vec<Option<SegmentId>>, RestoreError> {
        let (done, step) = (&vec![Cell::new(0); members.len()], &step);
        let calls = members.iter().zip(done).map(|(member, own)| async move {
            let report = |bytes| {
                own.set(bytes);
                progress(done.iter().map(Cell::get).fold(bytes, u64::min));
            };
            // A segment there would keep the wrong name and zone.
            let outcome = match member.is_unnamed() {
                true => Err(CallError::Unreachable(
                    "it was down when the restore began".to_owned(),
                )),
                false => self.call(&member.address, step.clone(), &report).await,
            };
            own.set(u64::MAX);
            outcome
        });
        let outcomes = join_all(calls).await;
        let failures = || {
            members
                .iter()
                .zip(&outcomes)
                .filter_map(|(member, outcome)| Some((member, outcome.as_ref().err()?)))
        };
        let failed = failures().count();
        // Nodes that are down do not explain a failure that the others' refusals would cause alone.
        let refusals = failures().filter(|(_, error)| !error.may_succeed_later()).count();
        let is_refused = members.len() - refusals < write_quorum(members.len());
        match failures()
            .min_by_key(|(member, error)| (member.is_unnamed(), error.may_succeed_later() == is_refused))
        {
            Some((member, error)) if members.len() - failed < write_quorum(members.len()) => {
                Err(RestoreError {
                    failed,
                    node: member.node.clone(),
                    error: error.clone(),
                })
            }
            _ => Ok(outcomes
                .iter()
                .map(|outcome| outcome.as_ref().ok().copied())
                .collect()),
        }
    }

    /// Waits as long as the node lives, because the time depends on the size of the volume.
    async fn call(
        &self,
        address: &str,
        step: RestoreStep,
        progress: &dyn Fn(u64),
    ) -> Result<SegmentId, CallError> {
        let node = NodeClient::new(address, &self.transport)
            .map_err(|error| CallError::Unreachable(error.to_string()))?;
        // A token is never sent in the clear.
        let token = self
            .original_token
            .as_ref()
            .filter(|_| self.transport.tls.is_some())
            .map(TokenFile::token)
            .transpose();
        let token = token.map_err(|error| CallError::NotAllowed(error.to_string()))?;
        let request = v1::RestoreRequest {
            original_token: token.as_deref().map(str::to_owned),
            ..RestoreRequest {
                step,
                ..self.request.clone()
            }
            .into()
        };
        let mut replies = within(
            self.transport.timeouts.stall,
            node.admin().restore_segment(request),
        )
        .await?;
        loop {
            match replies.message().await?.and_then(|message| message.reply) {
                Some(Reply::ProgressBytes(bytes)) => progress(bytes),
                Some(Reply::Done(segment)) => return Ok(SegmentId(uuid_from_wire(&segment, "the segment")?)),
                Some(Reply::Refused(refused)) => return Err(CallError::refusal(refused)),
                None => return Err(CallError::Broken("the call ended without a reply".to_owned())),
            }
        }
    }
}
