//! The holder of the volume, which commits and heals, and the tools that make new volumes.

use quorum::fork::{Fork, Offer};
use quorum::segment::Granted;
use quorum::shares::{HolderLog, is_enough_for_new_volume};
use quorum::writer::heal::{
    Cause, Condition, Decision, HolderDecision, MemberView, VolumeView, joint_membership, with_page_members,
};
use quorum::{Monotonic, QuorumSet};
use types::{
    AzName, Epoch, History, HistoryEntry, Lsn, Membership, SegmentId, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;

use super::{Segment, World, planner};
use crate::mutations::Rule;
use crate::volume::{BASE, FACTS, index_of, member, segment_id};

impl World {
    /// Sends one record to the members that have all earlier ones.
    pub(super) fn commit(&mut self) {
        let end = self.vdl + 1;
        for member in self.members() {
            if self.answers(&member) && self.segment(&member).scl == self.vdl {
                self.segment_mut(&member).scl = end;
            }
        }
        let quorum = match self.keeps(Rule::OnlyVotersCount) {
            true => QuorumSet::of(&self.membership),
            false => QuorumSet::new(self.membership.all_members().map(|member| member.segment)),
        };
        if quorum.is_write_quorum(|segment| self.segments[index_of(segment)].scl == end) {
            self.vdl = end;
            self.check_commit();
        }
    }

    pub(super) fn view(&self) -> VolumeView {
        let view_of = |member: &SegmentMember| {
            let segment = self.segment(member);
            let condition = if segment.away_until > self.now {
                Condition::Unavailable
            } else if segment.is_wiped {
                Condition::Missing
            } else if self.is_left_behind(member) {
                Condition::Damaged
            } else if segment.scl < self.vdl {
                Condition::CatchingUp(segment.scl)
            } else {
                Condition::Voting
            };
            let seen = MemberView {
                condition,
                scl: if segment.is_wiped {
                    Lsn::INVALID
                } else {
                    segment.scl
                },
                indexed: segment.store.map_or(Lsn::INVALID, |_| segment.scl),
                has_membership: segment.membership.rank() == self.membership.rank(),
            };
            (member.segment, seen)
        };
        VolumeView {
            membership: self.membership.clone(),
            vdl: self.vdl,
            members: self.membership.all_members().map(view_of).collect(),
        }
    }

    pub(super) fn pretend_that_all_serve(&self, view: &mut VolumeView) {
        for seen in view.members.values_mut() {
            (seen.condition, seen.indexed) = (Condition::Voting, self.vdl);
        }
    }

    pub(super) fn heal(&mut self) {
        let view = self.view();
        let next = match self.planner.decide(&view, self.now) {
            Decision::Replace(due) => Some(joint_membership(&view.membership, self.successors(due))),
            Decision::Finish(next) | Decision::Revert(next) => Some(next),
            Decision::Healthy | Decision::Wait(_) => self.change_of_holders(view),
        };
        let Some(mut next) = next else { return };
        if !self.keeps(Rule::ReplacedHolderStays) {
            next.page_members.retain(|member| member.way != Way::Leaves);
        }
        self.check_change(&next);
        self.membership = next;
    }

    fn change_of_holders(&mut self, mut view: VolumeView) -> Option<Membership> {
        let is_replacing = view
            .membership
            .all_members()
            .any(|member| member.way == Way::Leaves);
        if !self.keeps(Rule::HalfBeforeParents) && view.membership.is_splitting() && !is_replacing {
            self.pretend_that_all_serve(&mut view);
        }
        let new = match self.planner.decide_for_holders(&view, self.now) {
            HolderDecision::Healthy | HolderDecision::Wait(_) => return None,
            HolderDecision::Propose(next, _) => return Some(next),
            HolderDecision::Replace(due) => {
                let successors = self.successors(due).into_iter();
                successors.map(|(old, new)| (Some(old), new)).collect()
            }
            HolderDecision::Add(share, zones) => {
                let zones = zones.into_iter();
                zones.map(|az| (None, self.new_member(az, share))).collect()
            }
        };
        Some(with_page_members(&self.membership, new))
    }

    fn successors(&mut self, due: Vec<(SegmentId, Cause)>) -> Vec<(SegmentId, SegmentMember)> {
        let successor = |(segment, _)| {
            let old = self.membership.member(segment).expect("a member is due").clone();
            if self.is_left_behind(&old) {
                self.count("members left behind");
            }
            (segment, self.new_member(old.az, old.share))
        };
        due.into_iter().map(successor).collect()
    }

    /// There is always another node.
    fn new_member(&mut self, az: AzName, share: Share) -> SegmentMember {
        let index = self.segments.len();
        self.segments.push(Segment {
            membership: self.membership.clone(),
            store: None,
            log_begin: Lsn::INVALID,
            scl: Lsn::INVALID,
            report: HolderLog::WithoutPages,
            away_until: Monotonic::default(),
            is_wiped: false,
        });
        SegmentMember {
            az,
            share,
            ..member(index, index)
        }
    }

    pub(super) fn take_over(&mut self) {
        let mut voters = self.membership.members.clone();
        voters.retain(|voter| self.answers(voter));
        voters.retain(|_| self.random.chance(80));
        self.take_over_with(&voters);
    }

    /// Continues from the highest membership of these voters, if they are a write quorum of it and of the last one.
    pub(super) fn take_over_with(&mut self, voters: &[SegmentMember]) {
        let known = voters.iter().map(|voter| &self.segment(voter).membership);
        let Some(mut highest) = known.max_by_key(|membership| membership.rank()).cloned() else {
            return;
        };
        let has_promised = |segment| voters.iter().any(|voter| voter.segment == segment);
        let quorums = [&self.membership, &highest].map(QuorumSet::of);
        if quorums.iter().all(|quorum| quorum.is_write_quorum(has_promised)) {
            if highest.version < self.membership.version {
                self.count("proposals lost");
            }
            highest.stamp.number = self.membership.stamp.number + 1;
            for voter in voters {
                self.segment_mut(voter).membership = highest.clone();
            }
            (self.membership, self.planner) = (highest, planner());
            self.planner.decide(&self.view(), self.now);
            self.check_stores();
        }
    }

    /// Returns the membership by which a new volume's copies are counted.
    fn membership_for(&self, rule: Rule) -> Membership {
        let whole = |voter: &SegmentMember| SegmentMember {
            share: Share::WHOLE,
            ..voter.clone()
        };
        match self.keeps(rule) {
            true => self.membership.clone(),
            false => Membership::first(self.membership.members.iter().map(whole).collect()),
        }
    }

    /// Decides about an import that has reached only some members.
    pub(super) fn try_import(&mut self) {
        let mut reached = self.members();
        reached.retain(|_| self.random.chance(75));
        let is_reached = |segment| reached.iter().any(|member| member.segment == segment);
        if is_enough_for_new_volume(&self.membership_for(Rule::ImportInTwoZones), is_reached) {
            self.check_new_volume(&reached);
        }
    }

    pub(super) fn try_clone(&mut self) {
        let history = History::new(vec![HistoryEntry {
            epoch: Epoch {
                number: 1,
                writer: Uuid::max(),
            },
            start_lsn: BASE.lsn,
        }])
        .expect("it has one entry");
        let mut members = self.members();
        members.retain(|member| self.answers(member) && self.segment(member).scl.is_valid());
        let offer = |member: &SegmentMember| {
            let segment = self.segment(member);
            Offer {
                original: member.segment,
                segment: member.segment,
                log: Granted {
                    history: history.clone(),
                    scl: segment.scl,
                    base: Some(BASE),
                    vdl: segment.scl.min(self.vdl),
                    membership: segment.membership.clone(),
                    facts: Some(FACTS),
                },
                pages_at: segment.store.map(|_| segment.scl.min(self.vdl)),
                end: segment.scl,
            }
        };
        let offers = Vec::from_iter(members.iter().map(offer));
        let (clone, membership) = (VolumeId(Uuid::nil()), self.membership_for(Rule::CloneInTwoZones));
        let absent = || segment_id(self.segments.len());
        let Ok(fork) = Fork::choose(clone, &membership, &offers, None, absent) else {
            return self.count("clones refused");
        };
        members.retain(|member| {
            !membership.is_voter(member.segment) || fork.membership.is_voter(member.segment)
        });
        self.check_new_volume(&members);
        self.count("clones");
    }
}
