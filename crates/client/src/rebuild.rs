//! Carries the messages of a rebuild. The rules are in `quorum::writer::rebuild`.

use proto::v1;
use quorum::segment::{CreateRequest, SegmentState};
use quorum::slots::SavedSlots;
use quorum::values::{SavedValue, ValueKey};
use quorum::writer::heal::Candidate;
use quorum::writer::number_to_pass;
use quorum::writer::rebuild::{Rebuild, RebuildError, RebuildMembers, Stage, place, survivors};
use types::{Membership, NodeName, SegmentMember, Share, Way};
use uuid::Uuid;

use crate::channel::NodeClient;
use crate::heal::candidates_for_shares;
use crate::take::Roster;
use crate::{
    CallError, ConfigError, LocatedVolume, NodeAdmin, SegmentStatus, Timeouts, Transport, candidates, join,
    slots, values,
};

/// The reason why a volume was not rebuilt. Another attempt is always safe.
#[derive(Debug, thiserror::Error)]
pub enum RebuildFailure {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Rule(#[from] RebuildError),
    #[error("the member on node {0} is not lost: it votes again when its node has a newer quorumd")]
    TooNew(NodeName),
    #[error("the member on node {0} lacks log that the others no longer keep; use quorumctl volume export")]
    LeftBehind(NodeName),
    #[error(
        "none of the remaining members has the volume's pages; bring another node back, or restore from the archive"
    )]
    NoPages,
    #[error("no holder of share {0} is left; bring one of its nodes back, or restore from the archive")]
    LostShare(Share),
    #[error(
        "a rebuild needs three spare or empty nodes, but found {0}; start them, and add them to the list of nodes"
    )]
    TooFewNodes(usize),
    #[error("node {node} {error}")]
    Node { node: NodeName, error: CallError },
}

/// A rebuild that is needed and possible.
#[derive(Debug)]
pub struct RebuildPlan<'a> {
    located: &'a LocatedVolume,
    /// With the addresses at which the survivors answer.
    old: Membership,
    pub survivors: Vec<SegmentMember>,
    /// The nodes for the new members.
    pub targets: Vec<Candidate>,
}

impl RebuildPlan<'_> {
    /// Plans a rebuild, without sending a request.
    ///
    /// # Errors
    /// It is not needed, not safe, or lacks nodes.
    pub fn of(located: &LocatedVolume) -> Result<RebuildPlan<'_>, RebuildFailure> {
        let roster = Roster::of(located);
        let old = roster.reachable_membership();
        let survivors = survivors(&old, |segment| roster.can_vote(segment))?;
        if let Some((_, status)) = located
            .members()
            .find(|(_, status)| status.state == SegmentState::TooNew)
        {
            return Err(RebuildFailure::TooNew(status.node.clone()));
        }
        let candidates = match old.has_shares() {
            true => candidates_for_shares(&located.reports),
            false => candidates(&located.reports),
        };
        let targets = place(&old, &survivors, &candidates);
        let plan = RebuildPlan {
            located,
            old,
            survivors,
            targets,
        };
        if let Some(status) = plan.statuses().find(|status| status.is_left_behind) {
            return Err(RebuildFailure::LeftBehind(status.node.clone()));
        }
        if !plan.statuses().any(|status| status.indexed_lsn.is_valid()) {
            return Err(RebuildFailure::NoPages);
        }
        if let Some(lost) = located.shares().into_iter().find(|share| share.zones == 0) {
            return Err(RebuildFailure::LostShare(lost.share));
        }
        if plan.targets.len() < plan.survivors.len() {
            return Err(RebuildFailure::TooFewNodes(plan.targets.len()));
        }
        Ok(plan)
    }

    /// Gives the volume a write quorum. The next holder's healing fills the new members.
    ///
    /// # Errors
    /// A node fails or refuses, for example because of a concurrent rebuild.
    pub async fn carry_out(&self, transport: &Transport) -> Result<(), RebuildFailure> {
        let members = RebuildMembers {
            old: self.old.clone(),
            survivors: self.survivors.clone(),
            // First, so that a node without free space costs the volume nothing.
            unassigned: self.new_segments(transport).await?,
        };
        let above = number_to_pass(self.statuses().map(|status| status.promised.number));
        let mut rebuild = Rebuild::new(self.located.volume, members, above, Uuid::new_v4());
        let (membership, timeouts) = (rebuild.membership().clone(), &transport.timeouts);
        let mut newest = Newest::default();
        while let Some((stage, segment)) = rebuild.step() {
            let member = membership.member(segment).expect("requests go to members");
            let node = NodeClient::new(&member.address, transport)?;
            let (takeover, failed) = (rebuild.takeover(), failure_of(&member.node));
            let context = takeover.context(segment);
            let done = match stage {
                Stage::Promise => {
                    let granted = join::promise(&node, takeover.promise_request(segment), timeouts).await;
                    rebuild.on_promise(granted.map_err(failed)?)?;
                    continue;
                }
                Stage::Start => join::start_and_wait(&node, takeover.start_request(segment), timeouts).await,
                Stage::LoadSlots => newest.load(node, context.into(), timeouts).await,
                Stage::SaveSlots => newest.save(node, context.into(), timeouts).await,
                Stage::ChangeMembership => join::change_membership(&node, context, &membership, timeouts)
                    .await
                    .map(drop),
                Stage::Assign => {
                    let request = CreateRequest {
                        volume: context.volume,
                        system_identifier: self
                            .statuses()
                            .find_map(|status| status.system_identifier)
                            .unwrap_or_default(),
                        membership: membership.clone(),
                        segment,
                    };
                    NodeAdmin::new(&member.address, transport)?
                        .assign_segment(request)
                        .await
                }
            };
            done.map_err(failed)?;
            rebuild.on_done();
        }
        Ok(())
    }

    fn statuses(&self) -> impl Iterator<Item = &SegmentStatus> + Clone {
        self.survivors
            .iter()
            .filter_map(|member| self.located.status(member.segment))
    }

    /// Creates the segments for the new members. Their nodes remove them if they are never assigned.
    async fn new_segments(&self, transport: &Transport) -> Result<Vec<SegmentMember>, RebuildFailure> {
        let bytes = self
            .statuses()
            .map(|status| status.counters.page_store_bytes)
            .max()
            .unwrap_or_default();
        let mut members = Vec::new();
        for Candidate {
            node, az, address, ..
        } in self.targets.iter().cloned()
        {
            let admin = NodeAdmin::new(&address, transport)?;
            let segment = admin
                .new_segment(self.located.volume, self.located.name(), bytes)
                .await
                .map_err(failure_of(&node))?;
            members.push(SegmentMember {
                segment,
                node,
                az,
                address,
                way: Way::Stays,
                share: Share::WHOLE,
            });
        }
        Ok(members)
    }
}

/// The newest slots and values of the survivors.
#[derive(Default)]
struct Newest {
    slots: SavedSlots,
    values: [SavedValue; ValueKey::COUNT],
}

impl Newest {
    async fn load(
        &mut self,
        node: NodeClient,
        context: v1::Context,
        timeouts: &Timeouts,
    ) -> Result<(), CallError> {
        for (name, newest) in ValueKey::all().into_iter().zip(&mut self.values) {
            match values::load(
                node.clone(),
                context.clone(),
                name,
                newest.version,
                timeouts.stall,
            )
            .await
            {
                Ok(loaded) if loaded.version > newest.version => *newest = loaded,
                // A damaged file is replaced by the best of the others.
                Ok(_) | Err(CallError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let loaded = slots::load(node, context, timeouts.stall).await?;
        self.slots = SavedSlots::newest([std::mem::take(&mut self.slots), loaded]);
        Ok(())
    }

    async fn save(
        &self,
        node: NodeClient,
        context: v1::Context,
        timeouts: &Timeouts,
    ) -> Result<(), CallError> {
        for (name, newest) in ValueKey::all().into_iter().zip(self.values.clone()) {
            values::save(node.clone(), context.clone(), name, newest.into(), timeouts.stall).await?;
        }
        slots::save(node, context, (&self.slots).into(), timeouts.stall)
            .await
            .map(drop)
    }
}

fn failure_of(node: &NodeName) -> impl Fn(CallError) -> RebuildFailure {
    move |error| RebuildFailure::Node {
        node: node.clone(),
        error,
    }
}
