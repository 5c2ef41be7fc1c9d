//! Whose turn it is to upload.
//!
//! The members are ordered by UUID, which spreads the volumes over the nodes. The turn is that of the first one that can
//! continue the archive. So it stays with one member, whose files are in the archive already.
//! With shares, that turn concerns only the WAL, and the stores with the same share have one for its snapshots.

use std::collections::BTreeMap;

use types::{ArchiveReport, Membership, SegmentId, Share, Way};

/// Returns the voters in their order.
pub(super) fn order(membership: &Membership) -> Vec<SegmentId> {
    let mut members: Vec<SegmentId> = membership.members.iter().map(|member| member.segment).collect();
    members.sort_unstable();
    members
}

/// Whether it is the turn of `own`. Its own failures do not count, so that it tries again while a later member steps in.
pub(super) fn is_turn_of(
    own: SegmentId,
    continues_archive: bool,
    order: &[SegmentId],
    peers: &BTreeMap<SegmentId, ArchiveReport>,
) -> bool {
    let candidates = order.iter().filter_map(|member| match *member == own {
        true => Some((own, continues_archive)),
        false => peers
            .get(member)
            .filter(|report| report.can_upload)
            .map(|report| (*member, report.continues_archive)),
    });
    candidates
        .min_by_key(|(_, continues_archive)| !continues_archive)
        .is_some_and(|(first, _)| first == own)
}

/// Returns the members whose stores may have `share`, in their order. Those that will keep it come first.
pub(super) fn order_of_share(membership: &Membership, share: Share) -> Vec<SegmentId> {
    let mut members = Vec::from_iter(
        membership
            .all_members()
            .filter(|member| member.share.overlaps(share)),
    );
    members.sort_by_key(|member| (member.share != share, member.way != Way::Stays, member.segment));
    members.iter().map(|member| member.segment).collect()
}

/// Whether it is the turn of `own`, whose store has `share`, to upload snapshots. Its own failures do not count.
pub(super) fn is_share_turn_of(
    own: SegmentId,
    share: Share,
    membership: &Membership,
    peers: &BTreeMap<SegmentId, ArchiveReport>,
) -> bool {
    let can_upload = |member: &SegmentId| {
        peers
            .get(member)
            .is_some_and(|peer| peer.snapshot_share == Some(share))
    };
    let mut order = order_of_share(membership, share).into_iter();
    order.find(|member| *member == own || can_upload(member)) == Some(own)
}
