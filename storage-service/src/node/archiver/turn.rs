//! Whose turn it is to upload.
//!
//! The members are ordered by UUID, which spreads the volumes over the nodes. The turn is that of the first one that can
//! continue the archive. So it stays with one member, whose files are in the archive already.

use std::collections::BTreeMap;

use types::{ArchiveReport, Membership, SegmentId};

/// Returns the members in their order.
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
