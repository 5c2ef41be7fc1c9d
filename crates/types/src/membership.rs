//! The segments of a volume.
//!
//! ```text
//!  ABCDEF ──▶ ABCDE, F leaves, G joins ──▶ ABCDEG        the old set: all that do not join
//!     ▲          │ (joint: two sets)                     the new set: all that do not leave
//!     └──────────┘
//! ```
//! Six members vote. A volume with more than two shares also has page members, which get the log and never vote.
//! The rules for changes are in `quorum::writer::heal`.

use serde::{Deserialize, Serialize};

use crate::{AzName, Epoch, NodeName, Replication, SegmentId, Share, ShareCount};

/// The part that a member has in a change of the membership.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Way {
    #[default]
    Stays,
    Leaves,
    Joins,
}

impl Way {
    /// Returns the word for users.
    pub fn name(self) -> &'static str {
        match self {
            Way::Stays => "stays",
            Way::Leaves => "leaves",
            Way::Joins => "joins",
        }
    }
}

/// One member of a volume, identified by its segment's UUID. Its location can change, so `az` and `address`
/// are only hints: a node at that address is the member only if it answers with this UUID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SegmentMember {
    pub segment: SegmentId,
    pub node: NodeName,
    pub az: AzName,
    /// `host:port` of the node's gRPC endpoint.
    pub address: String,
    /// A page member joins until it has its pages, and leaves when it waits for its successor to have them.
    #[serde(default)]
    pub way: Way,
    /// The pages that it must have.
    #[serde(default, skip_serializing_if = "Share::is_whole")]
    pub share: Share,
}

impl SegmentMember {
    /// Returns a member for a node that has never answered. No such segment exists, so healing replaces it.
    pub fn unnamed(address: &str) -> SegmentMember {
        SegmentMember {
            segment: SegmentId::random(),
            node: NodeName(format!("unknown@{address}")),
            az: AzName("unknown".to_owned()),
            address: address.to_owned(),
            way: Way::Stays,
            share: Share::WHOLE,
        }
    }

    /// Whether only the address is known, so that any node there is the member's.
    pub fn is_unnamed(&self) -> bool {
        self.node.0.strip_prefix("unknown@") == Some(&self.address)
    }
}

/// The segments of a volume, and where they were last found.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The epoch whose holder has proposed this membership, or started with it. Two holders can propose the same version.
    #[serde(default)]
    pub stamp: Epoch,
    /// Increases when segments join or leave.
    pub version: u64,
    /// Increases when members are found elsewhere. Only the volume's writer increases it, above every revision that it
    /// has met, so two nodes that disagree about an address end up with the same one.
    #[serde(default)]
    pub address_revision: u64,
    /// The voters.
    pub members: Vec<SegmentMember>,
    /// The other holders of shares. They count in no quorum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub page_members: Vec<SegmentMember>,
    /// Wider shares are split until there are this many.
    #[serde(default, skip_serializing_if = "ShareCount::is_one")]
    pub share_count: ShareCount,
    /// `None` if the volume has always been a primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Box<Replication>>,
}

impl Membership {
    /// Returns the initial membership of a volume.
    pub fn first(members: Vec<SegmentMember>) -> Membership {
        Membership {
            stamp: Epoch::NONE,
            version: 1,
            address_revision: 0,
            members,
            page_members: Vec::new(),
            share_count: ShareCount::ONE,
            replication: None,
        }
    }

    /// Returns the initial membership of a volume with shares. Each zone lists one member for each share, and the first two vote.
    ///
    /// # Panics
    /// If a zone has another number of members, or there is only one share.
    pub fn with_shares(zones: Vec<Vec<SegmentMember>>, share_count: ShareCount) -> Membership {
        let mut membership = Membership {
            share_count,
            ..Membership::first(Vec::new())
        };
        for mut zone in zones {
            assert_eq!(
                zone.len(),
                share_count.get() as usize,
                "one member for each share"
            );
            for (member, share) in zone.iter_mut().zip(share_count.shares()) {
                member.share = share;
            }
            membership.page_members.extend(zone.split_off(2));
            membership.members.extend(zone);
        }
        membership
    }

    /// Returns the position in the order of memberships. Of two, the higher one counts.
    pub fn rank(&self) -> (Epoch, u64) {
        (self.stamp, self.version)
    }

    /// Returns the membership with which the holder of `epoch` starts.
    #[must_use]
    pub fn stamped(&self, epoch: Epoch) -> Membership {
        Membership {
            stamp: epoch,
            ..self.clone()
        }
    }

    /// Whether a change is under way, so that there are two sets.
    pub fn is_joint(&self) -> bool {
        self.members.iter().any(|member| member.way != Way::Stays)
    }

    /// Returns the members before the change.
    pub fn old_set(&self) -> impl Iterator<Item = &SegmentMember> + Clone {
        self.members.iter().filter(|member| member.way != Way::Joins)
    }

    /// Returns the members after the change.
    pub fn new_set(&self) -> impl Iterator<Item = &SegmentMember> + Clone {
        self.members.iter().filter(|member| member.way != Way::Leaves)
    }

    /// Returns the voters, and then the page members.
    pub fn all_members(&self) -> impl Iterator<Item = &SegmentMember> + Clone {
        self.members.iter().chain(&self.page_members)
    }

    /// Like [`Membership::all_members`].
    pub fn all_members_mut(&mut self) -> impl Iterator<Item = &mut SegmentMember> {
        self.members.iter_mut().chain(&mut self.page_members)
    }

    /// Finds a voter or a page member.
    pub fn member(&self, segment: SegmentId) -> Option<&SegmentMember> {
        self.all_members().find(|member| member.segment == segment)
    }

    pub fn is_voter(&self, segment: SegmentId) -> bool {
        self.members.iter().any(|member| member.segment == segment)
    }

    pub fn is_page_member(&self, segment: SegmentId) -> bool {
        self.page_members.iter().any(|member| member.segment == segment)
    }

    /// Whether the pages are divided. Releases that do not know shares must keep away from such a volume.
    pub fn has_shares(&self) -> bool {
        self.share_count > ShareCount::ONE
    }

    /// Returns the shares, so that each page is in one of them and each member has all or none of a share. A share that is being split
    /// counts as its halves.
    pub fn shares(&self) -> Vec<Share> {
        let (mut shares, mut open) = (Vec::new(), vec![Share::WHOLE]);
        while let Some(share) = open.pop() {
            let is_part = |member: &SegmentMember| member.share != share && share.covers(member.share);
            match share.halves() {
                Some(halves) if self.all_members().any(is_part) => open.extend(halves),
                _ => shares.push(share),
            }
        }
        shares.sort_by_key(|share| share.index());
        shares
    }

    /// Returns the members that must have all pages of `share`.
    pub fn holders(&self, share: Share) -> impl Iterator<Item = &SegmentMember> + Clone {
        self.all_members()
            .filter(move |member| member.share.covers(share))
    }

    /// Returns the widest share of any member.
    pub fn widest_share(&self) -> Share {
        let shares = self.all_members().map(|member| member.share);
        shares.min().unwrap_or_default()
    }

    /// Whether a share has yet to be split.
    pub fn is_splitting(&self) -> bool {
        self.widest_share().count() < self.share_count
    }

    /// Whether both name the same segments, whatever their addresses.
    pub fn has_same_segments(&self, other: &Membership) -> bool {
        let segments = |membership: &Membership| -> Vec<SegmentId> {
            membership.all_members().map(|member| member.segment).collect()
        };
        self.version == other.version && segments(self) == segments(other)
    }

    /// Adopts the addresses of `other` if they are newer. Returns whether they were.
    pub fn learn_addresses(&mut self, other: &Membership) -> bool {
        let is_newer = self.has_same_segments(other) && other.address_revision > self.address_revision;
        if is_newer {
            self.address_revision = other.address_revision;
            for member in other.all_members() {
                self.found(member.segment, &member.az, &member.address);
            }
        }
        is_newer
    }

    /// Notes where a member was found.
    pub fn found(&mut self, segment: SegmentId, az: &AzName, address: &str) {
        if let Some(member) = self.all_members_mut().find(|member| member.segment == segment) {
            member.az.clone_from(az);
            address.clone_into(&mut member.address);
        }
    }

    /// Returns the writer's membership after it has met `known`, the addresses that another process knows. For the
    /// members in `found`, the writer's own addresses count. For the others, newer hints count.
    #[must_use]
    pub fn reconciled(&self, known: &Membership, found: impl Fn(SegmentId) -> bool) -> Membership {
        let mut reconciled = self.clone();
        reconciled.learn_addresses(known);
        for member in self.all_members().filter(|member| found(member.segment)) {
            reconciled.found(member.segment, &member.az, &member.address);
        }
        let is_older = known.address_revision < self.address_revision;
        if !is_older && self.has_same_segments(known) && reconciled.all_members().ne(known.all_members()) {
            reconciled.address_revision = known.address_revision.saturating_add(1);
        }
        reconciled
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn segment(index: u128) -> SegmentId {
        SegmentId(Uuid::from_u128(index))
    }

    fn membership(address_revision: u64, addresses: [&str; 2]) -> Membership {
        let member = |(index, address): (u128, &str)| SegmentMember {
            segment: segment(index),
            node: NodeName(format!("node-{index}")),
            az: AzName("az1".into()),
            address: address.into(),
            way: Way::Stays,
            share: Share::WHOLE,
        };
        Membership {
            address_revision,
            ..Membership::first((0..).zip(addresses).map(member).collect())
        }
    }

    #[test]
    fn only_newer_addresses_of_the_same_segments_are_taken() {
        let mut known = membership(2, ["a:1", "b:1"]);
        assert!(!known.learn_addresses(&membership(1, ["a:0", "b:0"])));
        assert!(!known.learn_addresses(&membership(2, ["a:0", "b:0"])));
        let mut others = membership(3, ["a:9", "b:9"]);
        others.members[0].segment = segment(7);
        assert!(!known.learn_addresses(&others));
        assert_eq!(known, membership(2, ["a:1", "b:1"]));
        assert!(known.learn_addresses(&membership(3, ["b:1", "a:1"])));
        assert_eq!(known, membership(3, ["b:1", "a:1"]));
    }

    #[test]
    fn a_writer_goes_above_newer_addresses_that_contradict_what_it_has_found() {
        let ours = membership(2, ["a:1", "b:1"]);
        let theirs = membership(6, ["a:0", "b:2"]);
        let found_first = |member| member == segment(0);
        assert_eq!(
            ours.reconciled(&theirs, found_first),
            membership(7, ["a:1", "b:2"])
        );
        assert_eq!(ours.reconciled(&theirs, |_| false), theirs);
        assert_eq!(
            theirs.reconciled(&ours, |_| false),
            theirs,
            "older hints are no news"
        );
        // Two writers have reached the same revision.
        let rival = membership(2, ["a:5", "b:5"]);
        assert_eq!(ours.reconciled(&rival, |_| false), membership(3, ["a:1", "b:1"]));
    }
}
