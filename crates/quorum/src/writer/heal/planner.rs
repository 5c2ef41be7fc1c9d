//! Decides when a change begins, and how it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use types::{Lsn, Membership, SegmentId, ShareCount, Way};

use super::{Cause, Condition, Decision, MAX_REPLACEMENTS, MemberView, VolumeView, Waiting, next_membership};
use crate::{Monotonic, QuorumSet};

/// How long to let a damaged segment try to mend itself.
const DAMAGE_PATIENCE: Duration = Duration::from_secs(8);
/// How long to wait for a new member that makes no progress. It has nothing that would be worth a longer wait.
pub(super) const JOIN_PATIENCE: Duration = Duration::from_secs(20);
/// How long to keep an order whose change has not begun. The operator's tool repeats it.
const ORDER_LIFETIME: Duration = Duration::from_secs(10);

/// The state of healing under one epoch.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    /// How long a member may be unavailable. With `None`, members are replaced only by order.
    pub replace_after: Option<Duration>,
    /// Each member's condition, and since when it has had it.
    conditions: BTreeMap<SegmentId, (Condition, Monotonic)>,
    /// The address for each member's replacement, and when it was ordered last.
    orders: BTreeMap<SegmentId, (String, Monotonic)>,
    /// The number of shares that was ordered last, and when.
    split_order: Option<(ShareCount, Monotonic)>,
    /// The version of the membership, and the VDL when it was first seen. A member that has passed this LSN has caught up.
    began: (u64, Lsn),
}

impl Planner {
    /// Notes an operator's order to replace `member` with a segment on the node at `address`.
    pub fn order(&mut self, member: SegmentId, address: String, now: Monotonic) {
        self.orders.insert(member, (address, now));
    }

    /// Notes an operator's order to split the volume into `count` shares.
    pub fn order_split(&mut self, count: ShareCount, now: Monotonic) {
        self.split_order = Some((count, now));
    }

    pub(super) fn ordered_share_count(&self, now: Monotonic) -> Option<ShareCount> {
        let (count, at) = self.split_order?;
        (at.until(now) < ORDER_LIFETIME).then_some(count)
    }

    /// Returns the next step for the voters. A proposal is valid only as long as the writer counts under the membership in `view`.
    pub fn decide(&mut self, view: &VolumeView, now: Monotonic) -> Decision {
        self.observe(view, now);
        if !has_quorum(view, &view.membership, |member| member.has_membership) {
            return Decision::Wait(Waiting::Membership);
        }
        if view.membership.is_joint() {
            self.end_change(view, now)
        } else {
            self.begin_change(view, now)
        }
    }

    fn observe(&mut self, view: &VolumeView, now: Monotonic) {
        if self.began.0 != view.membership.version {
            self.began = (view.membership.version, view.vdl);
        }
        // Without a quorum, the fault may be the writer's own. That time counts against no member.
        let is_connected = has_quorum(view, &view.membership, is_voting);
        self.conditions.retain(|segment, (condition, _)| {
            is_connected
                && view
                    .members
                    .get(segment)
                    .is_some_and(|member| member.condition == *condition)
        });
        for (&segment, member) in &view.members {
            self.conditions.entry(segment).or_insert((member.condition, now));
        }
        self.orders.retain(|&segment, (_, at)| {
            let member = view.membership.member(segment);
            member.is_some_and(|member| member.way == Way::Leaves || at.until(now) < ORDER_LIFETIME)
        });
    }

    fn begin_change(&self, view: &VolumeView, now: Monotonic) -> Decision {
        if !has_quorum(view, &view.membership, is_voting) {
            return Decision::Wait(Waiting::Quorum);
        }
        let quorum = QuorumSet::of(&view.membership);
        let mut due: Vec<(SegmentId, Cause)> = Vec::new();
        let voters = || {
            let members = view.members.iter();
            members.filter(|(segment, _)| quorum.contains(**segment))
        };
        for (&segment, member) in voters() {
            let Some(cause) = self.cause(segment, now) else {
                continue;
            };
            // Commits and reads must not depend on the new members.
            let remains = |other| {
                other != segment
                    && due.iter().all(|(due, _)| *due != other)
                    && self.has_pages(&view.members[&other])
            };
            if due.len() < MAX_REPLACEMENTS && (!is_voting(member) || quorum.is_write_quorum(remains)) {
                due.push((segment, cause));
            }
        }
        let members = || voters().map(|(_, member)| member);
        if !due.is_empty() {
            Decision::Replace(due)
        } else if members().any(is_too_new) {
            Decision::Wait(Waiting::Upgrade)
        } else if !members().all(is_voting) {
            Decision::Wait(Waiting::Member)
        } else if !members().all(|member| self.has_pages(member)) {
            Decision::Wait(Waiting::Pages)
        } else {
            Decision::Healthy
        }
    }

    fn end_change(&self, view: &VolumeView, now: Monotonic) -> Decision {
        let joint = &view.membership;
        let on_way = |way| {
            let members = joint.members.iter().filter(move |member| member.way == way);
            members.map(|member| (member.segment, &view.members[&member.segment]))
        };
        let old = next_membership(joint, joint.old_set());
        let new = next_membership(joint, joint.new_set());
        // Once the new members vote, the change goes on. An earlier holder may have had an order for it.
        let are_back = !on_way(Way::Joins).all(|(_, member)| is_voting(member))
            && on_way(Way::Leaves)
                .all(|(segment, member)| is_voting(member) && !self.orders.contains_key(&segment));
        let has_failed = on_way(Way::Joins).any(|(segment, member)| {
            is_too_new(member) || self.failure(segment, JOIN_PATIENCE, now).is_some()
        });
        if (are_back || has_failed || !has_quorum(view, &new, is_voting))
            && self.obstacle(view, &old).is_none()
        {
            return Decision::Revert(old);
        }
        if !on_way(Way::Joins).all(|(_, member)| is_voting(member) && member.scl >= self.began.1) {
            return Decision::Wait(Waiting::Log);
        }
        // A good copy of the pages is given up for an incomplete one only if another member has to be replaced.
        let loses_pages = on_way(Way::Leaves).any(|(_, member)| self.has_pages(member))
            && !on_way(Way::Joins).all(|(_, member)| self.has_pages(member));
        let is_urgent = on_way(Way::Stays)
            .any(|(segment, member)| !is_voting(member) && self.cause(segment, now).is_some());
        if loses_pages && !is_urgent {
            return Decision::Wait(Waiting::Pages);
        }
        self.obstacle(view, &new).map_or_else(
            || Decision::Finish(self.with_former_voters(view, new)),
            Decision::Wait,
        )
    }

    /// Adds the voters that leave as page members, as long as their share may need them.
    fn with_former_voters(&self, view: &VolumeView, mut new: Membership) -> Membership {
        for old in &view.membership.members {
            if new.has_shares() && old.way == Way::Leaves && !self.is_dispensable(view, &new, old) {
                new.page_members.push(old.clone());
            }
        }
        new
    }

    /// Returns the reason why `set` may not become the only set yet.
    fn obstacle(&self, view: &VolumeView, set: &Membership) -> Option<Waiting> {
        if !has_quorum(view, set, |member| member.scl >= view.vdl) {
            return Some(Waiting::Log);
        }
        (!has_quorum(view, set, |member| self.has_pages(member))).then_some(Waiting::Pages)
    }

    pub(super) fn has_pages(&self, member: &MemberView) -> bool {
        is_voting(member) && member.indexed >= self.began.1
    }

    pub(super) fn cause(&self, segment: SegmentId, now: Monotonic) -> Option<Cause> {
        match self.orders.get(&segment) {
            Some((address, _)) => Some(Cause::Ordered(address.clone())),
            None => self.failure(segment, self.replace_after?, now),
        }
    }

    /// Returns the member's failure, if it is certain or has lasted longer than `patience`.
    pub(super) fn failure(&self, segment: SegmentId, patience: Duration, now: Monotonic) -> Option<Cause> {
        let (condition, since) = self.conditions[&segment];
        let (cause, patience) = match condition {
            Condition::Voting | Condition::TooNew => return None,
            Condition::Missing => (Cause::Gone, Duration::ZERO),
            Condition::Damaged => (Cause::Gone, DAMAGE_PATIENCE),
            Condition::CatchingUp(_) => (Cause::Gone, patience.max(JOIN_PATIENCE)),
            Condition::Unavailable => (Cause::Unavailable, patience),
        };
        (since.until(now) >= patience).then_some(cause)
    }
}

pub(super) fn is_voting(member: &MemberView) -> bool {
    member.condition == Condition::Voting
}

fn is_too_new(member: &MemberView) -> bool {
    member.condition == Condition::TooNew
}

/// Whether the members of `membership` for which `has` returns true are a write quorum.
pub(super) fn has_quorum(
    view: &VolumeView,
    membership: &Membership,
    has: impl Fn(&MemberView) -> bool,
) -> bool {
    QuorumSet::of(membership).is_write_quorum(|segment| has(&view.members[&segment]))
}
