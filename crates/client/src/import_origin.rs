//! A volume at rest from which an import takes the pages of some forks, without copying them.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::v1;
use proto::v1::state_item::RelationSize;
use quorum::shares::is_enough_for_new_volume;
use types::{Lsn, NodeName, RelFork, SegmentMember};

use crate::channel::NodeClient;
use crate::error::within;
use crate::{Attachment, CallError, ImportError, Transport, join};

/// How long the members may take to turn their logs into pages.
const PATIENCE: Duration = Duration::from_mins(10);
/// How long to wait for the rest once enough are ready. A member that is left out has to copy all pages from a peer.
const GRACE: Duration = Duration::from_secs(30);
const FORKS_PER_MESSAGE: usize = 10_000;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The origin of an import. The new volume must have its members on the same nodes: see [`crate::create_volume_beside`].
#[doc(hidden)]
pub struct ImportOrigin {
    /// Its VDL is the end of its log.
    pub volume: Attachment,
    pub transport: Transport,
    /// The forks whose pages are shared, each with its number of blocks.
    pub forks: Vec<(RelFork, u32)>,
}

impl ImportOrigin {
    /// Waits until the members have turned their whole log into pages, which an import requires.
    ///
    /// # Errors
    /// Too few of them do so for a new volume.
    pub async fn coalesce(&self) -> Result<(), ImportError> {
        let (membership, mut deadline) = (&self.volume.membership, Instant::now() + PATIENCE);
        let mut waiting: FuturesUnordered<_> = membership
            .all_members()
            .map(async |member| (member, self.coalesce_at(member).await))
            .collect();
        let (mut ready, mut problems) = (Vec::new(), Vec::new());
        let is_enough =
            |ready: &[_]| is_enough_for_new_volume(membership, |segment| ready.contains(&segment));
        while let Ok(Some((member, outcome))) = tokio::time::timeout_at(deadline.into(), waiting.next()).await
        {
            match outcome {
                Ok(()) => ready.push(member.segment),
                Err(error) => problems.push(format!("{} ({}) {error}", member.node, member.address)),
            }
            if is_enough(&ready) {
                deadline = deadline.min(Instant::now() + GRACE);
            }
        }
        if is_enough(&ready) {
            return Ok(());
        }
        if !waiting.is_empty() {
            problems.push(format!("{} have not built their pages in time", waiting.len()));
        }
        Err(ImportError::TooFew(problems))
    }

    async fn coalesce_at(&self, member: &SegmentMember) -> Result<(), CallError> {
        let node = NodeClient::new(&member.address, &self.transport)
            .map_err(|error| CallError::Unreachable(error.to_string()))?;
        let (timeouts, mut answered_at) = (&self.transport.timeouts, Instant::now());
        let may_join = self.volume.membership.stamp == self.volume.epoch;
        loop {
            let request = v1::CoalesceRequest {
                context: Some(self.volume.context(member.segment).into()),
                lsn: self.volume.vdl.0,
            };
            let reply = within(
                timeouts.connect + timeouts.request,
                node.origins().coalesce(request),
            )
            .await?;
            match reply.refused {
                None if Lsn(reply.applied_lsn) >= self.volume.vdl => return Ok(()),
                None => answered_at = Instant::now(),
                Some(refused) if answered_at.elapsed() >= GRACE => return Err(CallError::refusal(refused)),
                // It was slow when the last epoch began, and no writer is left to tell it.
                Some(refused) if refused.reason() == v1::Refusal::NotStarted && may_join => {
                    join::join_and_wait(&node, &self.volume, member.segment, timeouts).await?;
                }
                // It may be catching up.
                Some(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Returns the first messages of an import to a node, which name the origin's segment there and the forks.
    pub(crate) fn on(&self, node: &NodeName) -> Result<Vec<v1::OriginChunk>, CallError> {
        let mut members = self.volume.membership.all_members();
        let member = members
            .find(|member| member.node == *node)
            .ok_or_else(|| CallError::Broken("has no segment of the origin".to_owned()))?;
        // A token is never sent in the clear.
        let token = self
            .transport
            .token
            .as_ref()
            .filter(|_| self.transport.tls.is_some());
        let token = token.map(token::TokenFile::token).transpose();
        let token = token.map_err(|error| CallError::NotAllowed(error.to_string()))?;
        let origin = v1::Origin {
            context: Some(self.volume.context(member.segment).into()),
            lsn: self.volume.vdl.0,
            token: token.as_deref().map(str::to_owned),
        };
        let first = v1::OriginChunk {
            origin: Some(origin),
            ..v1::OriginChunk::default()
        };
        let size = |&(fork, blocks): &(RelFork, u32)| RelationSize {
            fork: Some(fork.into()),
            blocks,
        };
        let rest = self.forks.chunks(FORKS_PER_MESSAGE).map(|forks| v1::OriginChunk {
            shared_forks: forks.iter().map(size).collect(),
            ..v1::OriginChunk::default()
        });
        Ok([first].into_iter().chain(rest).collect())
    }
}
