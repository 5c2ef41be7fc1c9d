//! Decides the changes that concern only pages: the replacement of page members, and the steps of a split.
//!
//! ```text
//!  replacement   old ──▶ old leaves, new joins ──▶ new has pages: it stays, and old is dropped
//!  split of K/N  three page members join for the second half ──▶ all have pages ──▶ the parents get the first half
//! ```
//! The voters stay the same, so no joint quorum is needed. The rules on which the pages depend:
//!
//! * A member is dropped only if its pages are gone, or others have them. Members that join do not count for that.
//! * The share of a member only narrows, and only when three zones have the rest.
//! * A store deletes nothing before a write quorum has persisted that.

use types::{AzName, Membership, SegmentId, SegmentMember, Share, ShareCount, Way};

use super::planner::{JOIN_PATIENCE, has_quorum, is_voting};
use super::{Cause, Condition, Planner, VolumeView, Waiting};
use crate::Monotonic;
use crate::shares::{SAFE_ZONES, ZONES, zones};

/// The writer's next step for the holders of shares.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HolderDecision {
    /// No split is under way, and all page members have their pages.
    Healthy,
    Wait(Waiting),
    /// Make new segments for as many of these page members as possible, and propose [`with_page_members`].
    Replace(Vec<(SegmentId, Cause)>),
    /// Make a segment for this share in each of these zones, and propose [`with_page_members`].
    Add(Share, Vec<AzName>),
    /// Propose this membership. The text describes the step for people.
    Propose(Membership, String),
}

/// Returns the membership after `current` in which each of the new page members joins, some in place of an old one.
pub fn with_page_members(current: &Membership, new: Vec<(Option<SegmentId>, SegmentMember)>) -> Membership {
    let mut next = successor(current);
    for (old, new) in new {
        let is_old = |member: &SegmentMember| Some(member.segment) == old;
        next.page_members
            .retain(|member| !is_old(member) || member.way != Way::Joins);
        for member in next.page_members.iter_mut().filter(|member| is_old(member)) {
            member.way = Way::Leaves;
        }
        let way = Way::Joins;
        next.page_members.push(SegmentMember { way, ..new });
    }
    next
}

/// Returns the membership after `current` in which the two voters of each zone hold one of two shares each. `None` unless there are two in
/// each of three zones.
pub fn halved(current: &Membership) -> Option<Membership> {
    let mut next = successor(current);
    next.share_count = ShareCount::ONE.doubled()?;
    for (at, member) in next.members.iter_mut().enumerate() {
        let before = current.members[..at].iter().filter(|other| other.az == member.az);
        member.share = Share::new(before.count() as u32, next.share_count)?;
    }
    (next.members.len() == 2 * ZONES && crate::shares::covers(&next, ZONES, |_| true)).then_some(next)
}

fn successor(current: &Membership) -> Membership {
    Membership {
        version: current.version + 1,
        ..current.clone()
    }
}

impl Planner {
    /// Returns the next step for the holders. [`Planner::decide`] must have seen the same view, and the membership must not have changed since.
    pub fn decide_for_holders(&self, view: &VolumeView, now: Monotonic) -> HolderDecision {
        let current = &view.membership;
        let order = self
            .ordered_share_count(now)
            .filter(|count| *count != current.share_count && *count >= current.widest_share().count());
        if !current.has_shares() && order.is_none() {
            return HolderDecision::Healthy;
        }
        if !is_settled(view) {
            return HolderDecision::Wait(Waiting::Membership);
        }
        if !has_quorum(view, current, is_voting) {
            return HolderDecision::Wait(Waiting::Quorum);
        }
        if let Some(count) = order {
            return self.set_share_count(view, count);
        }
        if let Some((next, step)) = self.end_page_change(view, now) {
            return HolderDecision::Propose(next, step);
        }
        let due = Vec::from_iter(current.page_members.iter().filter_map(|member| {
            let cause = match member.way {
                Way::Stays => self.cause(member.segment, now),
                Way::Joins => self.failure(member.segment, JOIN_PATIENCE, now),
                Way::Leaves => None,
            };
            Some((member.segment, cause?))
        }));
        if !due.is_empty() {
            return HolderDecision::Replace(due);
        }
        if current.is_splitting() {
            return self.continue_split(view);
        }
        self.obstacle_among(view, &current.page_members)
            .map_or(HolderDecision::Healthy, HolderDecision::Wait)
    }

    /// Whether a member whose store has this share may delete the pages that the membership does not give it.
    pub fn may_narrow(&self, view: &VolumeView, store: Share) -> bool {
        let membership = &view.membership;
        let mut parts = membership
            .shares()
            .into_iter()
            .filter(|share| store.covers(*share));
        is_settled(view)
            && parts.all(|share| {
                zones(membership, share, |segment| {
                    self.serves(view, membership, segment)
                }) >= ZONES
            })
    }

    /// Whether `old` may be left out, given the other members of `next`.
    pub(super) fn is_dispensable(&self, view: &VolumeView, next: &Membership, old: &SegmentMember) -> bool {
        let enough = match view.members[&old.segment].condition {
            Condition::Missing => return true,
            // Its successor may need the room.
            Condition::Damaged => SAFE_ZONES,
            _ => ZONES,
        };
        let serves = |segment| segment != old.segment && self.serves(view, next, segment);
        let is_replaced = |share| {
            let mut holders = next.holders(share);
            holders.any(|member| member.az == old.az && serves(member.segment))
                || zones(next, share, serves) >= enough
        };
        let shares = next.shares().into_iter();
        shares.filter(|share| share.overlaps(old.share)).all(is_replaced)
    }

    fn serves(&self, view: &VolumeView, membership: &Membership, segment: SegmentId) -> bool {
        let member = membership.member(segment);
        member.is_some_and(|member| member.way != Way::Joins) && self.has_pages(&view.members[&segment])
    }

    /// Returns the reason why one of these members cannot be relied on yet.
    fn obstacle_among<'a>(
        &self,
        view: &VolumeView,
        members: impl IntoIterator<Item = &'a SegmentMember>,
    ) -> Option<Waiting> {
        members.into_iter().find_map(|member| {
            let seen = &view.members[&member.segment];
            match (member.way, seen.condition) {
                (Way::Stays, Condition::TooNew) => Some(Waiting::Upgrade),
                (Way::Stays, _) if !is_voting(seen) => Some(Waiting::Member),
                (Way::Stays, _) if self.has_pages(seen) => None,
                _ => Some(Waiting::Pages),
            }
        })
    }

    fn set_share_count(&self, view: &VolumeView, count: ShareCount) -> HolderDecision {
        let current = &view.membership;
        let mut next = successor(current);
        if !current.has_shares() {
            if let Some(waiting) = self.obstacle_among(view, &current.members) {
                return HolderDecision::Wait(waiting);
            }
            let Some(halved) = halved(current) else {
                return HolderDecision::Wait(Waiting::Zones);
            };
            next = halved;
        }
        next.share_count = count;
        if next.is_splitting() || !current.is_splitting() {
            return HolderDecision::Propose(next, format!("splitting the volume into {count} shares"));
        }
        let is_half = |member: &SegmentMember| {
            let mut members = current.all_members();
            members.any(|parent| parent.share != member.share && parent.share.covers(member.share))
        };
        next.page_members
            .retain(|member| !is_half(member) || member.way != Way::Joins);
        for member in next.page_members.iter_mut().filter(|member| is_half(member)) {
            member.way = Way::Leaves;
        }
        HolderDecision::Propose(next, "the rest of the split is taken back".to_owned())
    }

    /// Returns a membership in which one page member no longer joins or leaves, if that is due.
    fn end_page_change(&self, view: &VolumeView, now: Monotonic) -> Option<(Membership, String)> {
        let current = &view.membership;
        let change = |stays: Option<&SegmentMember>, goes: Option<&SegmentMember>, step| {
            let mut next = successor(current);
            next.page_members.retain(|member| Some(member) != goes);
            for member in next
                .page_members
                .iter_mut()
                .filter(|member| Some(&**member) == stays)
            {
                member.way = Way::Stays;
            }
            Some((next, step))
        };
        current.page_members.iter().find_map(|member| {
            let SegmentMember { node, share, .. } = member;
            match member.way {
                Way::Joins if self.has_pages(&view.members[&member.segment]) => change(
                    Some(member),
                    None,
                    format!("node {node} has the pages of share {share}"),
                ),
                Way::Joins => {
                    let old = self.predecessor_to_keep(view, member, now)?;
                    change(
                        Some(old),
                        Some(member),
                        format!("share {share} stays on node {}", old.node),
                    )
                }
                Way::Leaves if self.is_dispensable(view, current, member) => change(
                    None,
                    Some(member),
                    format!("node {node} no longer holds share {share}"),
                ),
                Way::Leaves | Way::Stays => None,
            }
        })
    }

    /// Returns the member that `new` was to replace, if `new` has failed, or if the old one is back before `new` has the log.
    fn predecessor_to_keep<'a>(
        &self,
        view: &'a VolumeView,
        new: &SegmentMember,
        now: Monotonic,
    ) -> Option<&'a SegmentMember> {
        let mut members = view.membership.page_members.iter();
        let old = members.find(|old| (old.way, &old.az, old.share) == (Way::Leaves, &new.az, new.share))?;
        let is_back = !is_voting(&view.members[&new.segment])
            && is_voting(&view.members[&old.segment])
            && self.cause(old.segment, now).is_none();
        (is_back || self.failure(new.segment, JOIN_PATIENCE, now).is_some()).then_some(old)
    }

    /// Splits the widest share. The next holder of the volume finds the same one.
    fn continue_split(&self, view: &VolumeView) -> HolderDecision {
        let current = &view.membership;
        let parent = current.widest_share();
        let [kept, given] = parent.halves().expect("a narrower share is wanted");
        let with = |share| current.all_members().filter(move |member| member.share == share);
        if let Some(waiting) = self.obstacle_among(view, with(parent)) {
            return HolderDecision::Wait(waiting);
        }
        let lacks_half = |az: &AzName| with(given).all(|half| half.az != *az || half.way == Way::Leaves);
        let mut lacking = Vec::from_iter(with(parent).map(|member| member.az.clone()).filter(lacks_half));
        lacking.sort();
        lacking.dedup();
        if !lacking.is_empty() {
            return HolderDecision::Add(given, lacking);
        }
        if let Some(waiting) = self.obstacle_among(view, with(given)) {
            return HolderDecision::Wait(waiting);
        }
        if zones(current, given, |segment| {
            with(given).any(|half| half.segment == segment)
        }) < ZONES
        {
            return HolderDecision::Wait(Waiting::Zones);
        }
        let mut next = successor(current);
        for member in next.all_members_mut().filter(|member| member.share == parent) {
            member.share = kept;
        }
        HolderDecision::Propose(next, format!("share {parent} is split into {kept} and {given}"))
    }
}

/// Whether every later holder of the volume continues from this membership.
fn is_settled(view: &VolumeView) -> bool {
    has_quorum(view, &view.membership, |member| member.has_membership)
}
