//! Keeps a volume readable at the position that a replica has reached.

use std::time::Duration;

use futures::future::join_all;
use proto::convert::{share_from_wire, uuid_to_wire};
use proto::v1;
use types::{ComputeId, Lsn, SegmentMember, Share};

use crate::channel::NodeClient;
use crate::error::within;
use crate::{Attachment, CallError, ConfigError, Transport};

/// How long to wait for an answer. Segments keep a position for ten seconds, and a silent one must not delay the requests
/// to the others.
const PATIENCE: Duration = Duration::from_secs(2);

/// The connections by which a replica asks the segments to keep its position readable. Each request lasts for ten
/// seconds.
#[derive(Debug)]
pub struct PositionKeeper {
    /// The replica.
    compute: ComputeId,
    attachment: Attachment,
    nodes: Vec<NodeClient>,
}

/// One segment's answer.
#[derive(Clone, Debug)]
pub struct KeptAt {
    /// With the share that it keeps, which is wider than the membership's until its store has narrowed.
    pub member: SegmentMember,
    pub outcome: Result<(), CallError>,
    /// The segment no longer has the position, and never will again.
    pub is_lost: bool,
    /// Whether the segment knows a later membership than the keeper.
    pub has_later_membership: bool,
}

impl PositionKeeper {
    /// Must be called inside the tokio runtime that the requests run on.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn new(
        compute: ComputeId,
        attachment: Attachment,
        transport: &Transport,
    ) -> Result<PositionKeeper, ConfigError> {
        let members = attachment.membership.all_members();
        let nodes = members
            .map(|member| NodeClient::new(&member.address, transport))
            .collect::<Result<Vec<_>, ConfigError>>()?;
        Ok(PositionKeeper {
            compute,
            attachment,
            nodes,
        })
    }

    pub fn compute(&self) -> ComputeId {
        self.compute
    }

    pub fn attachment(&self) -> &Attachment {
        &self.attachment
    }

    /// Asks all segments to keep everything readable at `lsn` and later positions. Returns their answers, in the order of
    /// the members.
    pub async fn keep_readable(&self, lsn: Lsn) -> Vec<KeptAt> {
        self.ask_all(lsn, false).await
    }

    /// The same for a replica that has started, and reads only pages. Segments let it lag much further.
    pub async fn keep_pages_readable(&self, lsn: Lsn) -> Vec<KeptAt> {
        self.ask_all(lsn, true).await
    }

    /// Returns the number of segments that keep the position, for the share that has the fewest.
    pub fn holds(&self, answers: &[KeptAt]) -> u32 {
        let holds = |of_share: Vec<&KeptAt>| {
            of_share
                .iter()
                .map(|answer| u32::from(answer.outcome.is_ok()))
                .sum()
        };
        self.by_share(answers).map(holds).min().unwrap_or(0)
    }

    /// Whether no holder of some share keeps the position, and one of them has lost it. Silent ones may still have it.
    pub fn is_lost(&self, answers: &[KeptAt]) -> bool {
        self.by_share(answers).any(|of_share| {
            of_share.iter().any(|answer| answer.is_lost)
                && of_share.iter().all(|answer| answer.outcome.is_err())
        })
    }

    fn by_share<'a>(&self, answers: &'a [KeptAt]) -> impl Iterator<Item = Vec<&'a KeptAt>> {
        let shares = self.attachment.membership.shares().into_iter();
        shares.map(|share| {
            answers
                .iter()
                .filter(|answer| answer.member.share.covers(share))
                .collect()
        })
    }

    async fn ask_all(&self, lsn: Lsn, only_pages: bool) -> Vec<KeptAt> {
        let members = self.attachment.membership.all_members().zip(&self.nodes);
        join_all(members.map(async |(member, node)| {
            let mut is_lost = false;
            let outcome = self.ask(member, node, lsn, only_pages, &mut is_lost).await;
            let known = self.attachment.membership.version;
            KeptAt {
                member: SegmentMember {
                    share: outcome.as_ref().map_or(member.share, |(_, share)| *share),
                    ..member.clone()
                },
                has_later_membership: outcome.as_ref().is_ok_and(|(version, _)| *version > known),
                outcome: outcome.map(drop),
                is_lost,
            }
        }))
        .await
    }

    /// Returns the version of the segment's membership, and the share that it keeps.
    async fn ask(
        &self,
        member: &SegmentMember,
        node: &NodeClient,
        lsn: Lsn,
        only_pages: bool,
        is_lost: &mut bool,
    ) -> Result<(u64, Share), CallError> {
        let request = v1::KeepReadableRequest {
            context: Some(self.attachment.context(member.segment).into()),
            lsn: lsn.0,
            only_pages,
            compute: uuid_to_wire(self.compute.0),
        };
        let reply = within(PATIENCE, node.pages().keep_readable(request)).await?;
        *is_lost = reply.is_lost;
        match reply.refused {
            Some(refused) => Err(CallError::refusal(refused)),
            None => Ok((reply.membership_version, share_from_wire(reply.share)?)),
        }
    }
}
