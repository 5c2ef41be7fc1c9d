//! Carries out the decisions of the real planner, after `client::heal`.

use quorum::QuorumSet;
use quorum::writer::heal::{
    Candidate, Cause, Condition, Decision, MemberView, VolumeView, Waiting, joint_membership, rank_candidates,
};
use types::{Lsn, Membership, SegmentId};

use crate::mutations::Rule;
use crate::network::Request;
use crate::volume::{NODES, assigned_segment, index_of, indexes, member, segment_id};
use crate::world::{Millis, World};

/// How long a member may be silent before it counts as unavailable.
const SILENCE: Millis = 3000;

impl World {
    pub fn heal(&mut self, writer: usize) {
        // Commits and faults have gone on since the decision.
        match self.writers[writer].decision.take() {
            Some(Decision::Replace(due)) => self.replace(writer, &due),
            Some(Decision::Finish(set)) => self.propose(writer, set, "changes finished"),
            Some(Decision::Revert(set)) => self.propose(writer, set, "changes reverted"),
            Some(Decision::Healthy | Decision::Wait(_)) | None => {}
        }
        self.send_membership(writer);
        let view = self.view(writer);
        let state = &mut self.writers[writer];
        let decision = state.planner.decide(&view, state.clock.read(self.now));
        let is_persisted = decision != Decision::Wait(Waiting::Membership);
        state.decision = Some(decision);
        if is_persisted {
            self.note_persisted(writer);
        }
        if is_persisted || !self.obeys(Rule::PersistBeforeRetiring) {
            self.retire_others(writer);
        }
    }

    fn send_membership(&mut self, writer: usize) {
        for segment in indexes(&self.writers[writer].membership) {
            let state = &mut self.writers[writer];
            if state.lanes.entry(segment).or_default().version < state.membership.version {
                let request = Request::ChangeMembership(
                    state.takeover.context(segment_id(segment)),
                    state.membership.clone(),
                );
                self.request(writer, segment, request);
            }
        }
    }

    fn view(&self, writer: usize) -> VolumeView {
        let state = &self.writers[writer];
        let view_of = |segment| {
            let lane = &state.lanes[&index_of(segment)];
            let recent = lane.condition.filter(|(_, at)| self.now < at + SILENCE);
            MemberView {
                condition: recent.map_or(Condition::Unavailable, |(condition, _)| condition),
                scl: state.marks.scl(segment),
                indexed: if self.obeys(Rule::PagesBeforeLeaving) {
                    lane.indexed
                } else {
                    Lsn::MAX
                },
                has_membership: lane.version == state.membership.version
                    || !self.obeys(Rule::PersistBeforeNextChange),
            }
        };
        VolumeView {
            members: state
                .membership
                .members
                .iter()
                .map(|member| (member.segment, view_of(member.segment)))
                .collect(),
            membership: state.membership.clone(),
            vdl: state.marks.vdl(),
        }
    }

    fn replace(&mut self, writer: usize, due: &[(SegmentId, Cause)]) {
        let current = self.writers[writer].membership.clone();
        let mut candidates = Vec::new();
        for node in 0..NODES {
            if self.reaches(writer, node) && self.now >= self.nodes[node].full_until {
                let place = member(0, node);
                candidates.push(Candidate {
                    node: place.node,
                    az: place.az,
                    address: node.to_string(),
                    free_bytes: self.random.bits(),
                });
            }
        }
        let (mut placed, mut replacements) = (current.members.clone(), Vec::new());
        for (old, cause) in due {
            let leaving = current.member(*old).expect("only members are replaced");
            if let Some(best) = rank_candidates(leaving, cause, &placed, &candidates).first() {
                let (index, node) = (self.segments.len(), best.address.parse().expect("a node's index"));
                self.add_segment(assigned_segment(index, node, current.clone()));
                placed.push(member(index, node));
                replacements.push((*old, member(index, node)));
            }
        }
        if replacements.len() > 1 {
            self.count("changes of two members");
        }
        if !replacements.is_empty() {
            self.propose(writer, joint_membership(&current, replacements), "changes begun");
        }
    }

    fn propose(&mut self, writer: usize, membership: Membership, kind: &'static str) {
        self.count(kind);
        let quorum = match self.obeys(Rule::CountInEachSet) {
            true => QuorumSet::of(&membership),
            false => QuorumSet::new(membership.members.iter().map(|member| member.segment)),
        };
        self.writers[writer].marks.set_quorum(quorum);
        self.ledger.memberships.push(membership.clone());
        self.writers[writer].membership = membership;
        self.check_copies(writer);
        self.acknowledge(writer);
        self.plan_fault(self.rates.ambush);
    }

    /// Retires the volume's segments that are not members, including those that another holder has made.
    fn retire_others(&mut self, writer: usize) {
        for segment in 0..self.segments.len() {
            let state = &self.writers[writer];
            let is_other = self.is_running(segment) && state.membership.member(segment_id(segment)).is_none();
            if is_other && self.random.chance(self.rates.retire) {
                self.request(writer, segment, Request::Retire(state.epoch()));
            }
        }
    }
}
