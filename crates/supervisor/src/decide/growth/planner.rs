//! Chooses the next step: first unfinished splits, then holders that are too large, then full and crowded nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorum::Monotonic;
use types::{NodeName, ShareCount, VolumeId};

use super::space::{Holder, Space};
use super::{Condition, Decision, GrowthSettings, Node, Step, Volume};

/// How long to wait after a failed step. It doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
const MAX_PAUSE: Duration = Duration::from_hours(1);
/// After a move, a volume stays away from further ones for this many times `grow_after`, unless it lacks space.
const REST_FACTOR: u32 = 12;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Volume(VolumeId),
    Node(NodeName),
}

/// A step that would help its subject.
struct Need {
    subject: Subject,
    volume: VolumeId,
    step: Step,
}

pub struct GrowthPlanner {
    settings: GrowthSettings,
    needed_since: BTreeMap<Subject, Monotonic>,
    /// The last failure of each volume and of each move's target, and the pause after it.
    failures: BTreeMap<Subject, (Monotonic, Duration)>,
    moved_at: BTreeMap<VolumeId, Monotonic>,
    /// The number of shares and the largest holder at a volume's last split, until the new sizes differ clearly.
    before_split: BTreeMap<VolumeId, (ShareCount, u64)>,
}

impl GrowthPlanner {
    pub fn new(settings: GrowthSettings) -> GrowthPlanner {
        GrowthPlanner {
            settings,
            needed_since: BTreeMap::new(),
            failures: BTreeMap::new(),
            moved_at: BTreeMap::new(),
            before_split: BTreeMap::new(),
        }
    }

    /// Starts nothing while a step `is_running`.
    pub fn decide(
        &mut self,
        now: Monotonic,
        nodes: &[Node],
        volumes: &[Volume],
        is_running: bool,
    ) -> Decision {
        let settings = self.settings;
        let (space, mut decision) = (Space { nodes, settings }, Decision::default());
        self.forget_old(now, volumes);
        let mut due = self.unfinished_splits(now, &space, volumes, &mut decision);
        if let Some(grow_after) = settings.grow_after {
            let is_ready = |volume: &&Volume| volume.is_managed && volume.condition == Condition::Settled;
            let ready = Vec::from_iter(volumes.iter().filter(is_ready));
            let outgrown = ready
                .iter()
                .filter_map(|volume| self.outgrown(now, &space, volume, &mut decision));
            let mut needs = Vec::from_iter(outgrown);
            needs.extend(self.reliefs(now, &space, &ready, &mut decision));
            let before = std::mem::take(&mut self.needed_since);
            for need in needs {
                let since = before.get(&need.subject).copied().unwrap_or(now);
                self.needed_since.insert(need.subject, since);
                if since.until(now) >= grow_after && !self.is_paused(Subject::Volume(need.volume), now) {
                    due.push((need.volume, need.step));
                }
            }
        }
        decision.start = due.into_iter().next().filter(|_| !is_running);
        if let Some((id, Step::Split(_))) = decision.start
            && let Some(volume) = volumes
                .iter()
                .find(|it| it.id == id && it.condition == Condition::Settled)
        {
            self.before_split
                .insert(id, (volume.membership.share_count, largest_bytes(volume)));
        }
        decision
    }

    /// Notes the end of a step.
    pub fn note_outcome(&mut self, now: Monotonic, volume: VolumeId, step: &Step, is_success: bool) {
        let mut subjects = vec![Subject::Volume(volume)];
        if let Step::Move { to, .. } = step {
            subjects.push(Subject::Node(to.clone()));
            self.moved_at.extend(is_success.then_some((volume, now)));
        }
        for subject in subjects {
            let last = self.failures.remove(&subject);
            if !is_success {
                let pause = last.map_or(FIRST_PAUSE, |(_, pause)| MAX_PAUSE.min(pause * 2));
                self.failures.insert(subject, (now, pause));
            }
        }
    }

    fn is_paused(&self, subject: Subject, now: Monotonic) -> bool {
        self.failures
            .get(&subject)
            .is_some_and(|(at, pause)| at.until(now) < *pause)
    }

    fn forget_old(&mut self, now: Monotonic, volumes: &[Volume]) {
        self.failures.retain(|_, (at, _)| at.until(now) < 2 * MAX_PAUSE);
        let rest = self.settings.grow_after.unwrap_or_default() * REST_FACTOR;
        self.moved_at.retain(|_, at| at.until(now) < rest);
        // Files that a clone shares are not freed, and the collector may be late. Another split would change nothing about that.
        self.before_split.retain(|id, (count, before)| {
            volumes
                .iter()
                .find(|volume| volume.id == *id)
                .is_some_and(|volume| {
                    let is_unchanged = largest_bytes(volume).abs_diff(*before) < *before / 4;
                    volume.condition != Condition::Settled
                        || volume.membership.share_count == *count
                        || is_unchanged
                })
        });
    }

    fn unfinished_splits(
        &self,
        now: Monotonic,
        space: &Space<'_>,
        volumes: &[Volume],
        decision: &mut Decision,
    ) -> Vec<(VolumeId, Step)> {
        let mut due = Vec::new();
        for volume in volumes {
            let count = volume.membership.share_count;
            let obstacle = match &volume.condition {
                Condition::Settled | Condition::Healing => continue,
                Condition::SplitWaitsFor(node) => Some(format!(
                    "the segment of node {node} is unavailable; start that node, or wait for its replacement"
                )),
                Condition::Splitting => space.split_obstacle(volume, count),
            };
            match obstacle {
                Some(obstacle) => {
                    let text = format!("the split into {count} shares cannot go on: {obstacle}");
                    decision.obstacles.insert(volume.id, text);
                }
                None if self.is_paused(Subject::Volume(volume.id), now) => {}
                None => due.push((volume.id, Step::Split(count))),
            }
        }
        due
    }

    /// Larger nodes come before a split, which cannot be undone.
    fn outgrown(
        &self,
        now: Monotonic,
        space: &Space<'_>,
        volume: &Volume,
        decision: &mut Decision,
    ) -> Option<Need> {
        let large = Vec::from_iter(space.holders(volume).filter(|holder| space.is_too_large(*holder)));
        let first = *large.first()?;
        let need = |step| Need {
            subject: Subject::Volume(volume.id),
            volume: volume.id,
            step,
        };
        let larger_node = |holder| {
            let targets = space.larger_nodes(holder);
            let usable = targets.filter(|node| !self.is_paused(Subject::Node(node.name.clone()), now));
            usable.min_by(|one, other| one.load().total_cmp(&other.load()))
        };
        let has_shares = volume.membership.has_shares();
        let moves = Vec::from_iter(large.iter().filter_map(|it| Some(it.move_to(larger_node(*it)?))));
        if moves.len() == large.len() {
            return moves.into_iter().next().map(need);
        }
        let count = volume.membership.share_count;
        let obstacle = match count.doubled() {
            _ if !has_shares => "add larger nodes, or split it with --shares 2, which keeps three copies of each page instead of six".to_owned(),
            None => format!("it has {count} shares, which is the limit; add larger nodes"),
            Some(_) if self.before_split.get(&volume.id).is_some_and(|it| it.0 < count) => {
                "its last split has not freed space yet; files that a branch shares are not freed".to_owned()
            }
            Some(doubled) => match space.split_obstacle(volume, doubled) {
                Some(obstacle) => obstacle,
                None => return Some(need(Step::Split(doubled))),
            },
        };
        let text = format!("the database is outgrowing node {}: {obstacle}", first.node.name);
        decision.obstacles.insert(volume.id, text);
        moves.into_iter().next().map(need)
    }

    /// Returns the best move for each node that is full or crowded, the most urgent one first.
    fn reliefs(
        &self,
        now: Monotonic,
        space: &Space<'_>,
        volumes: &[&Volume],
        decision: &mut Decision,
    ) -> Vec<Need> {
        let mut by_node: BTreeMap<&NodeName, Vec<Holder<'_>>> = BTreeMap::new();
        for holder in volumes.iter().flat_map(|volume| space.holders(volume)) {
            by_node.entry(&holder.node.name).or_default().push(holder);
        }
        let mut needs = Vec::new();
        for holders in by_node.into_values() {
            let node = holders[0].node;
            let mut moves = Vec::from_iter(holders.iter().flat_map(|holder| {
                space
                    .emptier_nodes(*holder)
                    .map(move |(to, load)| (holder, to, load))
            }));
            if node.is_full()
                && moves.is_empty()
                && let Some(largest) = holders.iter().max_by_key(|holder| holder.bytes)
            {
                let Node { name, az, .. } = node;
                let text = format!(
                    "node {name} is nearly full, and no other node has the space for one of its segments: add a node to zone {az}"
                );
                decision.obstacles.entry(largest.volume.id).or_insert(text);
            }
            moves.retain(|(holder, target, _)| {
                (node.is_full() || !self.moved_at.contains_key(&holder.volume.id))
                    && !self.is_paused(Subject::Volume(holder.volume.id), now)
                    && !self.is_paused(Subject::Node(target.name.clone()), now)
            });
            if let Some((holder, target, _)) =
                moves.into_iter().min_by(|one, other| one.2.total_cmp(&other.2))
            {
                let need = Need {
                    subject: Subject::Node(node.name.clone()),
                    volume: holder.volume.id,
                    step: holder.move_to(target),
                };
                needs.push((node, need));
            }
        }
        needs.sort_by(|(one, _), (other, _)| {
            (other.is_full().cmp(&one.is_full())).then(other.load().total_cmp(&one.load()))
        });
        needs.into_iter().map(|(_, need)| need).collect()
    }
}

fn largest_bytes(volume: &Volume) -> u64 {
    volume.page_bytes.values().copied().max().unwrap_or(0)
}
