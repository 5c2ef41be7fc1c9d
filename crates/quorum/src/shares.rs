//! The rules that keep every page of a volume with shares. Quorums count voters; these rules count zones.
//!
//! Invariant: for each share, two zones have pages that the voters' logs can bring up to date. So after the loss of a zone and
//! one more node, the third holder and the log of a read quorum still give every page.

use std::collections::BTreeMap;

use types::{Lsn, Membership, SegmentId, SegmentMember, Share};

/// The number of zones that hold each share.
pub const ZONES: usize = 3;
/// The number of zones that must have each share of a new volume, and for which voters keep their log.
pub const SAFE_ZONES: usize = 2;

/// Returns the number of zones in which `has` returns true for a holder of `share`.
pub fn zones(membership: &Membership, share: Share, has: impl Fn(SegmentId) -> bool) -> usize {
    best_of_each_zone(membership, share, |member| has(member.segment).then_some(())).len()
}

/// Whether every share has holders in `count` zones for which `has` returns true.
pub fn covers(membership: &Membership, count: usize, has: impl Fn(SegmentId) -> bool) -> bool {
    let mut shares = membership.shares().into_iter();
    shares.all(|share| zones(membership, share, &has) >= count)
}

/// Whether the members for which `has` returns true have enough copies of all pages for a new volume: a write quorum of the voters, and
/// two zones for each share.
pub fn is_enough_for_new_volume(membership: &Membership, has: impl Fn(SegmentId) -> bool) -> bool {
    crate::QuorumSet::of(membership).is_write_quorum(&has)
        && (!membership.has_shares() || covers(membership, SAFE_ZONES, has))
}

/// Returns the highest value of each zone that has one among its holders of `share`, the highest first.
pub fn best_of_each_zone<T: Ord>(
    membership: &Membership,
    share: Share,
    value: impl Fn(&SegmentMember) -> Option<T>,
) -> Vec<T> {
    let mut values = Vec::from_iter(
        membership
            .holders(share)
            .filter_map(|member| Some((&member.az, value(member)?))),
    );
    values.sort_by(|a, b| a.1.cmp(&b.1));
    let mut best = Vec::from_iter(BTreeMap::from_iter(values).into_values());
    best.sort_by(|a, b| b.cmp(a));
    best
}

/// Returns the LSN that two zones have reached with `share`, or else the only zone that has one.
pub fn reached(membership: &Membership, share: Share, lsn: impl Fn(SegmentId) -> Option<Lsn>) -> Option<Lsn> {
    let best = best_of_each_zone(membership, share, |member| lsn(member.segment));
    best.into_iter().take(SAFE_ZONES).next_back()
}

/// Returns the members with which `own` gossips: all for a voter; the voters and the other holders of its pages for a page member.
pub fn peers(membership: &Membership, own: SegmentId) -> impl Iterator<Item = &SegmentMember> + Clone {
    let as_page_member = membership
        .page_members
        .iter()
        .find(|member| member.segment == own);
    let share = as_page_member.map_or(Share::WHOLE, |member| member.share);
    let page_members = membership.page_members.iter();
    let members = membership.members.iter();
    members
        .chain(page_members.filter(move |member| member.share.overlaps(share)))
        .filter(move |member| member.segment != own)
}

/// What a voter last learned about a holder. It counts however long the holder has been silent since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HolderLog {
    /// It has not reported since the voter's process started.
    Unknown,
    WithoutPages,
    /// It has its pages, and needs the log after this LSN.
    Needs(Lsn),
}

/// Returns the share floor: a voter whose log begins at `log_begin` removes no log after it, whatever its limits and its disk say, and offers
/// no later beginning. A voter's own pages do not stand in for that log, because they are of one share only.
pub fn log_floor(membership: &Membership, log_begin: Lsn, holder: impl Fn(SegmentId) -> HolderLog) -> Lsn {
    if !membership.has_shares() {
        return Lsn::MAX;
    }
    let need = |segment| match holder(segment) {
        HolderLog::Unknown => Some(Lsn::INVALID),
        // This log cannot complete a holder that ends before it.
        HolderLog::Needs(from) if from >= log_begin => Some(from),
        HolderLog::Needs(_) | HolderLog::WithoutPages => None,
    };
    let shares = membership.shares().into_iter();
    shares
        .map(|share| reached(membership, share, need).unwrap_or(Lsn::INVALID))
        .fold(Lsn::MAX, Lsn::min)
}

#[cfg(test)]
pub(crate) mod tests {
    use types::{AzName, NodeName, ShareCount, Way};
    use uuid::Uuid;

    use super::*;

    /// A name is the zone's letter and a number, such as `b2`.
    pub fn member(name: &str) -> SegmentMember {
        SegmentMember {
            segment: SegmentId(Uuid::from_u128(u128::from_str_radix(name, 36).unwrap())),
            node: NodeName(name.into()),
            az: AzName(name[..1].into()),
            address: name.into(),
            way: Way::Stays,
            share: Share::WHOLE,
        }
    }

    pub fn count(shares: u32) -> ShareCount {
        shares.try_into().unwrap()
    }

    /// `a0`, `b0` and `c0` hold share 0, and so on.
    pub fn volume(shares: u32) -> Membership {
        let zone = |az| Vec::from_iter((0..shares.max(2)).map(|index| member(&format!("{az}{index}"))));
        let zones = ["a", "b", "c"].map(zone).to_vec();
        match shares {
            1 => Membership::first(zones.concat()),
            _ => Membership::with_shares(zones, count(shares)),
        }
    }

    fn without(names: &str) -> impl Fn(SegmentId) -> bool {
        move |segment| names.split(' ').all(|name| member(name).segment != segment)
    }

    #[test]
    fn a_zone_and_a_node_leave_every_share() {
        let four = volume(4);
        assert!(covers(&four, 3, |_| true));
        assert!(covers(&four, 2, without("a0 a1 a2 a3")));
        assert!(covers(&four, 1, without("a0 a1 a2 a3 b2")));
        assert!(!covers(&four, 2, without("a2 b2")));
        assert!(!covers(&four, 1, without("a2 b2 c2")));
    }

    #[test]
    fn two_holders_in_one_zone_count_once() {
        let mut two = volume(2);
        two.page_members.push(SegmentMember {
            share: two.members[0].share,
            ..member("a9")
        });
        assert_eq!(zones(&two, two.members[0].share, without("b0")), 2);
    }

    #[test]
    fn page_members_gossip_with_the_voters_and_the_holders_of_their_share() {
        let four = volume(4);
        let names = |own| Vec::from_iter(peers(&four, member(own).segment).map(|peer| peer.node.0.as_str()));
        assert_eq!(names("a2").join(" "), "a0 a1 b0 b1 c0 c1 b2 c2");
        assert_eq!(names("a0").len(), 11);
    }

    #[test]
    fn the_floor_is_the_second_best_holder_of_the_slowest_share() {
        let floor = |share_2: [HolderLog; 3]| {
            log_floor(&volume(4), Lsn(10), |segment| {
                let mut holders = ["a2", "b2", "c2"].into_iter().zip(share_2);
                let found = holders.find(|(name, _)| member(name).segment == segment);
                found.map_or(HolderLog::Needs(Lsn(100)), |(_, log)| log)
            })
        };
        let at = |lsn| HolderLog::Needs(Lsn(lsn));
        let (unknown, empty) = (HolderLog::Unknown, HolderLog::WithoutPages);
        assert_eq!(floor([at(20), at(30), at(90)]), Lsn(30));
        assert_eq!(floor([at(20), empty, at(90)]), Lsn(20));
        assert_eq!(floor([empty, empty, at(90)]), Lsn(90));
        assert_eq!(floor([at(5), at(5), at(90)]), Lsn(90));
        assert_eq!(floor([unknown, at(30), at(90)]), Lsn(30));
        assert_eq!(floor([unknown, empty, at(90)]), Lsn::INVALID);
        assert_eq!(floor([empty, empty, empty]), Lsn::INVALID);
        assert_eq!(log_floor(&volume(1), Lsn(10), |_| unknown), Lsn::MAX);
    }
}
