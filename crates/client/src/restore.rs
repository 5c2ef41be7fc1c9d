//! Has nodes restore a volume from their archive. Every step may be repeated, and continues where it broke off.

use std::cell::Cell;

use futures::future::join_all;
use proto::convert::{RestoreRequest, RestoreStep, uuid_from_wire};
use proto::v1;
use proto::v1::restore_reply::Reply;
use quorum::shares::is_enough_for_new_volume;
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

/// The part of an archive that the holders of a share fetch.
pub struct ShareSource {
    pub snapshot: String,
    /// The size of the snapshot and of the WAL that it needs.
    pub bytes: u64,
}

/// Too many nodes have failed. The message has the reason of one of them.
#[derive(Debug, thiserror::Error)]
#[error("{failed} of the {} nodes have failed; {node} {error}", in_words(*.nodes))]
pub struct RestoreError {
    failed: usize,
    nodes: usize,
    node: NodeName,
    pub error: CallError,
}

fn in_words(count: usize) -> String {
    match count {
        6 => "six".to_owned(),
        _ => count.to_string(),
    }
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
        self.fetch_shares(&Membership::first(members.to_vec()), &[], progress)
            .await
    }

    /// Does the same for the members of `placed`. `sources` has an entry for each share, by its index. A member without one
    /// takes the request's snapshot. `progress` counts up to the size of the largest source.
    ///
    /// # Errors
    /// Fewer than a write quorum have succeeded, or the holders of a share in fewer than two zones.
    pub async fn fetch_shares(
        &self,
        placed: &Membership,
        sources: &[ShareSource],
        progress: &dyn Fn(u64),
    ) -> Result<Membership, RestoreError> {
        let segments = self.on_all(placed, RestoreStep::Fetch, sources, progress).await?;
        let mut membership = placed.clone();
        for (member, segment) in membership.all_members_mut().zip(segments) {
            member.segment = segment.unwrap_or(member.segment);
        }
        Ok(membership)
    }

    /// Creates the segments, and waits until they serve pages. Returns the nodes that have failed. A repeated call must
    /// have the same membership. `progress` gets the bytes of log that the slowest node has indexed.
    ///
    /// # Errors
    /// As for [`Restore::fetch_shares`].
    pub async fn complete(
        &self,
        membership: &Membership,
        progress: &dyn Fn(u64),
    ) -> Result<Vec<NodeName>, RestoreError> {
        let step = RestoreStep::Complete(membership.clone());
        let segments = self.on_all(membership, step, &[], progress).await?;
        let failed = membership
            .all_members()
            .zip(segments)
            .filter(|(_, segment)| segment.is_none());
        Ok(failed.map(|(member, _)| member.node.clone()).collect())
    }

    /// Removes what was fetched and has not become a segment. A node that does not answer does that after a day.
    pub async fn discard(&self, members: &[SegmentMember]) {
        let all = Membership::first(members.to_vec());
        drop(self.on_all(&all, RestoreStep::Discard, &[], &|_| {}).await);
    }

    async fn on_all(
        &self,
        membership: &Membership,
        step: RestoreStep,
        sources: &[ShareSource],
        progress: &dyn Fn(u64),
    ) -> Result<Vec<Option<SegmentId>>, RestoreError> {
        let members = Vec::from_iter(membership.all_members());
        let (done, step) = (&vec![Cell::new(0); members.len()], &step);
        let most_bytes = sources.iter().map(|source| source.bytes).max().unwrap_or(0);
        let calls = members.iter().zip(done).map(|(member, own)| async move {
            let source = sources.get(member.share.index() as usize);
            let report = |bytes: u64| {
                own.set(bytes.saturating_add(source.map_or(0, |source| most_bytes - source.bytes)));
                progress(done.iter().map(Cell::get).fold(own.get(), u64::min));
            };
            let request = RestoreRequest {
                step: step.clone(),
                snapshot: source
                    .map_or(&self.request.snapshot, |source| &source.snapshot)
                    .clone(),
                ..self.request.clone()
            };
            // A segment there would keep the wrong name and zone.
            let outcome = match member.is_unnamed() {
                true => Err(CallError::Unreachable(
                    "it was down when the restore began".to_owned(),
                )),
                false => self.call(&member.address, request, &report).await,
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
        let is_enough_without = |counts: &dyn Fn(&CallError) -> bool| {
            is_enough_for_new_volume(membership, |segment| {
                !failures().any(|(member, error)| member.segment == segment && counts(error))
            })
        };
        // Nodes that are down do not explain a failure that the others' refusals would cause alone.
        let is_refused = !is_enough_without(&|error| !error.may_succeed_later());
        match failures()
            .min_by_key(|(member, error)| (member.is_unnamed(), error.may_succeed_later() == is_refused))
        {
            Some((member, error)) if !is_enough_without(&|_| true) => Err(RestoreError {
                failed: failures().count(),
                nodes: members.len(),
                node: member.node.clone(),
                error: error.clone(),
            }),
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
        request: RestoreRequest,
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
            ..request.into()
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
