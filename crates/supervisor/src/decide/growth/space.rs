//! The thresholds for splits and moves.
//!
//! Each move leaves a margin, so that its result is never a reason to move back: a store is up to half larger with its garbage
//! than without.

use quorum::writer::heal::{Candidate, SplitObstacle, plan_split};
use types::{SegmentMember, ShareCount};

use super::{GrowthSettings, Node, Step, Volume};

/// The part of its node that a share may take. A new holder needs 1.3 times its parent and a tenth of its disk, and the volume grows
/// meanwhile.
const SHARE_LIMIT: f64 = 0.4;
/// The same for a volume with one share. Its first split copies nothing, so it can wait longer.
const WHOLE_LIMIT: f64 = 0.6;
/// The part of that limit which a segment may take on a node that it moves to.
const ARRIVAL_LIMIT: f64 = 0.75;
/// A disk is full above the first part, and no move fills one above the second.
const FULL: f64 = 0.8;
const TARGET_FILL: f64 = 0.7;
/// A node is crowded if another one, with one of its segments, would have at most this part of its load.
const CROWDED_RATIO: f64 = 2.0 / 3.0;
/// The load of a segment besides its pages: log, memory and gossip.
const SEGMENT_WEIGHT_BYTES: u64 = 64 << 20;
/// A parent of release 0.2.0 needs an eighth of its store to give up the other half.
const COMPACTION_DIVISOR: u64 = 8;

impl Node {
    /// Other files on the disk do not count.
    fn disk_bytes(&self) -> f64 {
        (self.free_bytes + self.page_bytes + self.log_bytes).max(1) as f64
    }

    /// Returns the largest size that one segment could reach.
    fn capacity_bytes(&self) -> f64 {
        let limit = self.max_segment_bytes.unwrap_or(u64::MAX);
        self.disk_bytes().min(limit as f64)
    }

    fn fill_with(&self, bytes: u64) -> f64 {
        (self.page_bytes + self.log_bytes + bytes) as f64 / self.disk_bytes()
    }

    pub(super) fn is_full(&self) -> bool {
        self.fill_with(0) > FULL
    }

    /// The log does not count, because it comes and goes.
    pub(super) fn load(&self) -> f64 {
        (self.page_bytes + self.segments * SEGMENT_WEIGHT_BYTES) as f64 / self.disk_bytes()
    }

    fn load_of(&self, holder: Holder<'_>) -> f64 {
        (holder.bytes + SEGMENT_WEIGHT_BYTES) as f64 / self.disk_bytes()
    }
}

/// A member that answers.
#[derive(Clone, Copy)]
pub struct Holder<'a> {
    pub volume: &'a Volume,
    pub node: &'a Node,
    /// Its pages.
    pub bytes: u64,
}

impl Holder<'_> {
    pub fn move_to(self, target: &Node) -> Step {
        Step::Move {
            from: self.node.name.clone(),
            to: target.name.clone(),
            address: target.address.clone(),
        }
    }
}

pub struct Space<'a> {
    pub nodes: &'a [Node],
    pub settings: GrowthSettings,
}

impl<'a> Space<'a> {
    pub fn holders(&self, volume: &'a Volume) -> impl Iterator<Item = Holder<'a>> {
        volume.membership.all_members().filter_map(move |member| {
            Some(Holder {
                volume,
                node: self.nodes.iter().find(|node| node.name == member.node)?,
                bytes: *volume.page_bytes.get(&member.segment)?,
            })
        })
    }

    /// Returns the pages above which a holder of the volume is too large for the node.
    fn limit_bytes(&self, volume: &Volume, node: &Node) -> f64 {
        if !volume.membership.has_shares() {
            return node.capacity_bytes() * WHOLE_LIMIT;
        }
        let configured = self.settings.max_share_bytes.unwrap_or(u64::MAX);
        (node.capacity_bytes() * SHARE_LIMIT).min(configured as f64)
    }

    pub fn is_too_large(&self, holder: Holder<'_>) -> bool {
        holder.bytes as f64 > self.limit_bytes(holder.volume, holder.node)
    }

    fn has_margin(&self, holder: Holder<'_>, target: &Node) -> bool {
        holder.bytes as f64 <= self.limit_bytes(holder.volume, target) * ARRIVAL_LIMIT
    }

    /// Returns the nodes of the holder's zone that could take its segment.
    fn targets(&self, holder: Holder<'a>) -> impl Iterator<Item = &'a Node> {
        self.nodes.iter().filter(move |target| {
            let mut members = holder.volume.membership.all_members();
            target.az == holder.node.az
                && target.room_bytes.is_some_and(|room| room >= holder.bytes)
                && target.fill_with(holder.bytes) <= TARGET_FILL
                && members.all(|member| member.node != target.name)
        })
    }

    /// Returns the nodes on which a holder that is too large would no longer be.
    pub fn larger_nodes(&self, holder: Holder<'a>) -> impl Iterator<Item = &'a Node> {
        self.targets(holder)
            .filter(move |target| self.has_margin(holder, target))
    }

    /// Returns the nodes that would relieve the holder's full or crowded one, each with the higher load of the two afterwards.
    pub fn emptier_nodes(&self, holder: Holder<'a>) -> impl Iterator<Item = (&'a Node, f64)> {
        let source = holder.node;
        self.targets(holder).filter_map(move |target| {
            let load = target.load() + target.load_of(holder);
            // Equal disks differ a little, because of other files.
            let fits =
                self.has_margin(holder, target) || target.capacity_bytes() >= source.capacity_bytes() * 0.9;
            let helps = source.is_full() || load <= source.load() * CROWDED_RATIO;
            (fits && helps).then(|| (target, load.max(source.load() - source.load_of(holder))))
        })
    }

    /// Returns the reason why a split into `count` shares cannot begin or continue.
    pub fn split_obstacle(&self, volume: &'a Volume, count: ShareCount) -> Option<String> {
        let candidates = Vec::from_iter(self.nodes.iter().filter_map(|node| {
            Some(Candidate {
                node: node.name.clone(),
                az: node.az.clone(),
                address: node.address.clone(),
                free_bytes: node.room_bytes?,
            })
        }));
        let bytes = |member: &SegmentMember| volume.page_bytes.get(&member.segment).copied().unwrap_or(0);
        match plan_split(&volume.membership, count, &candidates, bytes) {
            // Without the sizes, which change all the time.
            Err(SplitObstacle::Space { az, node, .. }) => Some(format!(
                "node {node} lacks the space for a new holder; free space there, or add a node to zone {az}"
            )),
            Err(obstacle) => Some(obstacle.to_string()),
            Ok(_) if volume.membership.share_count == count => None,
            Ok(_) => {
                let mut holders = self.holders(volume);
                let short = holders.find(|it| it.node.free_bytes < it.bytes / COMPACTION_DIVISOR)?;
                Some(format!(
                    "node {} lacks the space to compact its pages; free space there",
                    short.node.name
                ))
            }
        }
    }
}
