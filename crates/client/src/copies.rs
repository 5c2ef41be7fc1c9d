//! Counts the complete copies of a volume.

use std::fmt;

use quorum::segment::SegmentState;
use quorum::shares::{ZONES, zones};
use types::{NodeName, SegmentMember, Share, VolumeId};

use crate::create::MEMBERS;
use crate::volumes::by_volume;
use crate::{NodeReport, SegmentStatus, highest_membership};

/// The copies of one volume. While members are being replaced, the better of the two sets counts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Copies {
    pub volume: VolumeId,
    pub complete: usize,
    /// The nodes of the other members. Empty if no segment can report the membership.
    pub missing: Vec<NodeName>,
    /// The shares that lack a zone, each with the number of zones that have it.
    pub incomplete_shares: Vec<(Share, usize)>,
}

impl Copies {
    /// Counts the copies of each volume in the reports. A member whose node is not among them is missing.
    pub fn of(reports: &[NodeReport]) -> Vec<Copies> {
        by_volume(reports)
            .iter()
            .map(|(volume, segments)| Copies::count(*volume, segments))
            .collect()
    }

    fn count(volume: VolumeId, segments: &[&SegmentStatus]) -> Copies {
        let is_empty = segments.iter().all(|status| status.base.is_none());
        let vdl = segments.iter().map(|status| status.vdl).max().unwrap_or_default();
        let is_complete =
            |member: &&SegmentMember| match segments.iter().find(|it| it.segment == member.segment) {
                None => false,
                Some(status) if is_empty => !status.state.is_unusable(),
                // A closed segment does not catch up by itself.
                Some(status) => is_complete_copy(status) && (!status.is_closed || status.scl >= vdl),
            };
        let membership = highest_membership(segments.iter().copied());
        let sets = membership.into_iter().flat_map(|membership| {
            [
                membership.old_set().partition::<Vec<_>, _>(is_complete),
                membership.new_set().partition(is_complete),
            ]
        });
        let (complete, mut missing) = sets
            .max_by_key(|(complete, _)| complete.len())
            .unwrap_or_default();
        let mut incomplete_shares = Vec::new();
        if let Some(membership) = membership.filter(|membership| membership.has_shares()) {
            let has_copy = |segment| {
                membership
                    .member(segment)
                    .is_some_and(|member| is_complete(&member))
            };
            for share in membership.shares() {
                let zones = zones(membership, share, has_copy);
                if zones < ZONES {
                    incomplete_shares.push((share, zones));
                }
            }
            missing.extend(membership.page_members.iter().filter(|member| {
                !is_complete(member)
                    && incomplete_shares
                        .iter()
                        .any(|(share, _)| member.share.covers(*share))
            }));
        }
        Copies {
            incomplete_shares,
            volume,
            complete: complete.len(),
            missing: missing.iter().map(|member| member.node.clone()).collect(),
        }
    }

    pub fn are_complete(&self) -> bool {
        self.complete >= MEMBERS && self.incomplete_shares.is_empty()
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "volume {} has {} of {MEMBERS} copies",
            self.volume, self.complete
        )?;
        if !self.incomplete_shares.is_empty() {
            f.write_str(" of its log")?;
        }
        for (share, zones) in &self.incomplete_shares {
            write!(f, ", share {share} in {zones} of {ZONES} zones")?;
        }
        if !self.missing.is_empty() {
            let nodes = Vec::from_iter(self.missing.iter().map(ToString::to_string));
            write!(f, " (missing or incomplete: {})", nodes.join(", "))?;
        }
        Ok(())
    }
}

/// Whether a segment can vote and has pages.
pub fn is_complete_copy(status: &SegmentStatus) -> bool {
    matches!(status.state, SegmentState::Active | SegmentState::Promised)
        && !status.is_left_behind
        && (status.indexed_lsn.is_valid() || (status.is_closed && status.counters.page_store_bytes > 0))
}
