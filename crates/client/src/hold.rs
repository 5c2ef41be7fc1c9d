//! Holds a read point at the members of a volume.

use futures::future::join_all;
use proto::convert::share_from_wire;
use proto::v1;
use quorum::Refusal;
use quorum::shares::covers;
use tonic::Streaming;
use types::{Lsn, Membership, SegmentMember};

use crate::channel::NodeClient;
use crate::error::within;
use crate::{Attachment, CallError, ObserveError, Timeouts, Transport, join};

/// How many times to ask the holders of a share that none of them has held. They fetch missing log in between.
const ROUNDS: usize = 3;

/// Segments that keep everything readable at an LSN until this is dropped.
pub struct HeldReadPoint {
    /// Each with the share that it holds, which may differ from the membership's during a split.
    holders: Vec<(SegmentMember, Streaming<v1::HeldReadPoint>)>,
}

impl HeldReadPoint {
    /// Asks all segments to hold an LSN. If a share would be left out, its holders that have missed the epoch's Start get it now, which takes
    /// a writer's token.
    ///
    /// # Errors
    /// If none of them can, or none of the holders of some share.
    pub async fn hold(
        attachment: &Attachment,
        lsn: Lsn,
        transport: &Transport,
    ) -> Result<HeldReadPoint, ObserveError> {
        let (membership, timeouts) = (&attachment.membership, &transport.timeouts);
        let mut open = Vec::new();
        for member in membership.all_members() {
            open.push((member, NodeClient::new(&member.address, transport)?, None));
        }
        let mut held = HeldReadPoint { holders: Vec::new() };
        let mut failures = Vec::new();
        for round in 1..=ROUNDS {
            let answers = join_all(open.drain(..).map(async |(member, node, refusal)| {
                let holding = async {
                    if refusal == Some(Refusal::NotStarted) && membership.stamp == attachment.epoch {
                        join::join_and_wait(&node, attachment, member.segment, timeouts).await?;
                    }
                    hold_at(&node, attachment, member, lsn, timeouts).await
                };
                let answer = holding.await;
                (member, node, answer)
            }))
            .await;
            for (member, node, answer) in answers {
                match answer {
                    Ok(holder) => held.holders.push(holder),
                    Err(CallError::Refused(refused)) if membership.has_shares() && round < ROUNDS => {
                        open.push((member, node, Some(refused.reason)));
                    }
                    Err(error) => failures.push(format!("{} ({}) {error}", member.node, member.address)),
                }
            }
            let holders = held.among(membership);
            if !holders.members.is_empty() && covers(&holders, 1, |_| true) {
                return Ok(held);
            }
        }
        Err(ObserveError::NotHeld { lsn, failures })
    }

    /// Returns the segments that hold the LSN.
    pub fn members(&self) -> impl Iterator<Item = &SegmentMember> {
        self.holders.iter().map(|(member, _)| member)
    }

    /// Returns `membership` with only these segments, to read from them.
    pub fn among(&self, membership: &Membership) -> Membership {
        let is_voter = |member: &SegmentMember| membership.is_voter(member.segment);
        let (members, page_members) = self.members().cloned().partition(is_voter);
        Membership {
            members,
            page_members,
            ..membership.clone()
        }
    }
}

async fn hold_at(
    node: &NodeClient,
    attachment: &Attachment,
    member: &SegmentMember,
    lsn: Lsn,
    timeouts: &Timeouts,
) -> Result<(SegmentMember, Streaming<v1::HeldReadPoint>), CallError> {
    let request = v1::HoldReadPointRequest {
        context: Some(attachment.context(member.segment).into()),
        lsn: lsn.0,
    };
    let patience = timeouts.connect + timeouts.request;
    let mut answers = within(patience, node.pages().hold_read_point(request)).await?;
    let first = tokio::time::timeout(patience, answers.message())
        .await
        .map_err(|_| CallError::TimedOut(patience))??
        .ok_or_else(|| CallError::Broken("the hold ended immediately".to_owned()))?;
    if let Some(refused) = first.refused {
        return Err(CallError::refusal(refused));
    }
    let share = share_from_wire(first.share)?;
    Ok((
        SegmentMember {
            share,
            ..member.clone()
        },
        answers,
    ))
}
