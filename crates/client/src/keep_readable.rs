//! Keeps a volume readable at the position that a replica has reached.

use std::time::Duration;

use futures::future::join_all;
use proto::convert::uuid_to_wire;
use proto::v1;
use types::{ComputeId, Lsn, SegmentMember};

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
    pub member: SegmentMember,
    pub outcome: Result<(), CallError>,
    /// The segment no longer has the position, and never will again.
    pub is_lost: bool,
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
        let members = attachment.membership.members.iter();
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

    async fn ask_all(&self, lsn: Lsn, only_pages: bool) -> Vec<KeptAt> {
        let members = self.attachment.membership.members.iter().zip(&self.nodes);
        join_all(members.map(async |(member, node)| {
            let mut is_lost = false;
            let outcome = self.ask(member, node, lsn, only_pages, &mut is_lost).await;
            let member = member.clone();
            KeptAt {
                member,
                outcome,
                is_lost,
            }
        }))
        .await
    }

    async fn ask(
        &self,
        member: &SegmentMember,
        node: &NodeClient,
        lsn: Lsn,
        only_pages: bool,
        is_lost: &mut bool,
    ) -> Result<(), CallError> {
        let request = v1::KeepReadableRequest {
            context: Some(self.attachment.context(member.segment).into()),
            lsn: lsn.0,
            only_pages,
            compute: uuid_to_wire(self.compute.0),
        };
        let reply = within(PATIENCE, node.pages().keep_readable(request)).await?;
        *is_lost = reply.is_lost;
        reply
            .refused
            .map_or(Ok(()), |refused| Err(CallError::refusal(refused)))
    }
}
