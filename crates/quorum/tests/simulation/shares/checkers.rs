//! The claims about the copies of each page. They use none of the product's counting of zones.

use std::collections::BTreeSet;

use testkit::seeds::violation;
use types::{Lsn, Membership, SegmentMember, Share, Way};

use super::{World, ZONES, count};

const WRITE_QUORUM: usize = 4;

/// Each of the narrowest shares of any run stands for one page.
fn pages() -> impl Iterator<Item = Share> {
    count(8).shares()
}

fn zones<'a>(members: impl Iterator<Item = &'a SegmentMember>) -> usize {
    BTreeSet::from_iter(members.map(|member| &member.az)).len()
}

impl World {
    fn stores(&self, member: &SegmentMember, page: Share) -> bool {
        self.segment(member).store.is_some_and(|store| store.covers(page))
    }

    /// Returns the members from which a reader can get the page.
    fn holders<'a>(
        &'a self,
        membership: &'a Membership,
        page: Share,
    ) -> impl Iterator<Item = &'a SegmentMember> {
        let members = membership.all_members();
        members.filter(move |member| member.share.covers(page) && self.stores(member, page))
    }

    pub(super) fn check_commit(&self) {
        let copies = |way| {
            let voters = self.membership.members.iter();
            voters
                .filter(|voter| voter.way != way && self.segment(voter).scl >= self.vdl)
                .count()
        };
        if copies(Way::Joins).min(copies(Way::Leaves)) < WRITE_QUORUM {
            violation("enough copies", format!("too few voters have {}", self.vdl));
        }
    }

    pub(super) fn check_stores(&self) {
        for member in self.membership.all_members() {
            if let Some(store) = self
                .segment(member)
                .store
                .filter(|store| !store.covers(member.share))
            {
                violation("right share", format!("{member:?} has only share {store}"));
            }
        }
    }

    /// Checks that the next membership takes no page from a zone. The writer may not know that a new member has its pages.
    pub(super) fn check_change(&self, next: &Membership) {
        for page in pages().filter(|_| next.has_shares()) {
            let is_current = |member: &&SegmentMember| !self.is_left_behind(member);
            let holders = self.holders(&self.membership, page).filter(is_current);
            let before = zones(holders.filter(|member| member.way != Way::Joins));
            if zones(self.holders(next, page).filter(is_current)) < before {
                let message = format!("a zone loses {page} from {:#?} to {next:#?}", self.membership);
                violation("no zone given up", message);
            }
        }
    }

    pub(super) fn check_narrowing(&self, from: Share, to: Share) {
        for page in pages().filter(|page| from.covers(*page) && !to.covers(*page)) {
            if zones(self.holders(&self.membership, page)) < ZONES {
                violation(
                    "no zone given up",
                    format!("{page} is deleted, although a zone lacks it"),
                );
            }
        }
    }

    /// Checks that a log that begins at `begin` completes each page in two zones, as far as the log of `voter` does. The voter may not know
    /// of a wiped holder.
    pub(super) fn check_log_begin(&self, voter: &SegmentMember, begin: Lsn) {
        let old_begin = self.segment(voter).log_begin;
        for page in pages().filter(|_| self.membership.has_shares() && begin > old_begin) {
            let completed = |begin| {
                let holders = self.holders(&self.membership, page);
                zones(holders.filter(|holder| self.segment(holder).scl >= begin))
            };
            if completed(begin) < completed(old_begin).min(2 - self.wipes()) {
                violation(
                    "log for two zones",
                    format!("the holders of {page} need log before {begin}"),
                );
            }
        }
    }

    pub(super) fn check_new_volume(&self, members: &[SegmentMember]) {
        for page in pages() {
            let holders = members
                .iter()
                .filter(|member| member.share.covers(page) && self.stores(member, page));
            if zones(holders) < 2 {
                violation("new volume", format!("fewer than two zones have {page}"));
            }
        }
    }

    /// Whether each zone has one holder of each share, whose store has narrowed and whose log is complete.
    pub(super) fn is_whole(&self) -> bool {
        let members = self.members();
        let is_complete = |member: &SegmentMember| {
            let segment = self.segment(member);
            (member.way, member.share.count()) == (Way::Stays, self.aim)
                && segment.store == Some(member.share)
                && segment.scl >= self.vdl
        };
        members.len() == ZONES * self.aim.get() as usize
            && members.iter().all(is_complete)
            && pages().all(|page| zones(self.holders(&self.membership, page)) == ZONES)
    }
}
