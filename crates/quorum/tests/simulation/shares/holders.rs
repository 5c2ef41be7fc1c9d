//! The work of a member's node: it fetches log, copies pages, trims and narrows. Voters keep log for each other, but only the share floor
//! keeps it for page members.

use quorum::shares::{HolderLog, log_floor};
use types::{Lsn, SegmentId, SegmentMember};

use super::World;
use crate::mutations::Rule;
use crate::volume::index_of;

impl World {
    pub(super) fn work(&mut self, member: &SegmentMember) {
        self.segment_mut(member).membership = self.membership.clone();
        if !self.segment(member).scl.is_valid() {
            return self.accept_offer(member);
        }
        self.fetch_log(member);
        if self.segment(member).store.is_none() && self.random.chance(40) {
            self.copy_store(member);
        }
        let segment = self.segment_mut(member);
        segment.report = segment
            .store
            .map_or(HolderLog::WithoutPages, |_| HolderLog::Needs(segment.scl));
        if self.membership.is_voter(member.segment) {
            self.trim(member);
        }
        self.narrow(member);
    }

    /// Returns the voters that answer and have log.
    fn sources(&self) -> impl Iterator<Item = &SegmentMember> {
        let voters = self.membership.members.iter();
        voters.filter(|voter| self.answers(voter) && self.segment(voter).scl.is_valid())
    }

    /// Whether no voter has the log that follows this member's.
    pub(super) fn is_left_behind(&self, member: &SegmentMember) -> bool {
        let scl = self.segment(member).scl;
        let mut logs = self.membership.members.iter().map(|voter| self.segment(voter));
        scl.is_valid()
            && scl < self.vdl
            && !logs.any(|log| !log.is_wiped && (log.log_begin..log.scl).contains(&scl))
    }

    fn fetch_log(&mut self, member: &SegmentMember) {
        let scl = self.segment(member).scl;
        let logs = self.sources().map(|voter| self.segment(voter));
        let end = logs.filter(|log| log.log_begin <= scl).map(|log| log.scl);
        self.segment_mut(member).scl = end.fold(scl, Lsn::max);
    }

    /// Returns the highest LSN at which the log of `voter` may begin.
    fn floor(&self, voter: &SegmentMember, rule: Rule) -> Lsn {
        let segment = self.segment(voter);
        let report = |holder: SegmentId| self.segments[index_of(holder)].report;
        let for_shares = match self.keeps(rule) {
            true => log_floor(&self.membership, segment.log_begin, report),
            false => Lsn::MAX,
        };
        let voters = self
            .membership
            .members
            .iter()
            .map(|voter| self.segment(voter).scl);
        let for_voters = voters.filter(|scl| scl.is_valid()).fold(self.vdl, Lsn::min);
        for_shares.min(for_voters).max(segment.log_begin)
    }

    fn trim(&mut self, voter: &SegmentMember) {
        let begin = self.floor(voter, Rule::TrimKeepsShareFloor);
        self.check_log_begin(voter, begin);
        self.segment_mut(voter).log_begin = begin;
    }

    fn accept_offer(&mut self, member: &SegmentMember) {
        let Some(donor) = self.sources().find(|voter| self.segment(voter).store.is_some()) else {
            return;
        };
        let begin = self.floor(donor, Rule::OfferKeepsShareFloor);
        self.check_log_begin(donor, begin);
        let segment = self.segment_mut(member);
        (segment.log_begin, segment.scl) = (begin, begin);
    }

    fn copy_store(&mut self, member: &SegmentMember) {
        let begin = self.segment(member).log_begin;
        let donors = self.membership.all_members().filter(|donor| {
            let covers = donor.share.covers(member.share) || !self.keeps(Rule::CopyCoversShare);
            covers && self.answers(donor) && self.segment(donor).scl >= begin
        });
        let stores = Vec::from_iter(donors.filter_map(|donor| self.segment(donor).store));
        if !stores.is_empty() {
            self.segment_mut(member).store = Some(self.random.pick(&stores));
            self.count("stores copied");
        }
    }

    fn narrow(&mut self, member: &SegmentMember) {
        let Some(store) = self.segment(member).store.filter(|store| *store != member.share) else {
            return;
        };
        let mut view = self.view();
        if !self.keeps(Rule::NarrowOnlySettled) {
            view.members
                .values_mut()
                .for_each(|seen| seen.has_membership = true);
        }
        if !self.keeps(Rule::NarrowOnlyServed) {
            self.pretend_that_all_serve(&mut view);
        }
        if store.covers(member.share) && self.planner.may_narrow(&view, store) {
            self.segment_mut(member).store = Some(member.share);
            self.check_narrowing(store, member.share);
            self.count("stores narrowed");
        }
    }
}
