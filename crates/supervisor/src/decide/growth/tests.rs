use quorum::Monotonic;
use types::{SegmentMember, Share, Way};

use super::*;

const GB: u64 = 1 << 30;
const ZONES: [&str; 3] = ["a", "b", "c"];
const WAIT_SECONDS: u64 = 300;

fn count(shares: u32) -> ShareCount {
    shares.try_into().unwrap()
}

/// Nodes are named by their zone and a number, such as `b2`.
struct World {
    /// The size of each node's disk.
    disks: BTreeMap<String, u64>,
    max_segment_bytes: Option<u64>,
    volumes: Vec<Volume>,
    planner: GrowthPlanner,
    seconds: u64,
}

impl World {
    fn new(nodes_per_zone: usize) -> World {
        let mut world = World {
            disks: BTreeMap::new(),
            max_segment_bytes: None,
            volumes: Vec::new(),
            planner: GrowthPlanner::new(GrowthSettings {
                grow_after: Some(Duration::from_secs(WAIT_SECONDS)),
                max_share_bytes: None,
            }),
            seconds: 0,
        };
        (0..nodes_per_zone).for_each(|index| world.add_nodes(index, 100));
        world
    }

    fn add_nodes(&mut self, index: usize, gigabytes: u64) {
        self.disks
            .extend(ZONES.map(|zone| (format!("{zone}{index}"), gigabytes * GB)));
    }

    /// Puts a volume on the first nodes of each zone.
    fn add_volume(&mut self, shares: u32, holder_gigabytes: u64) {
        let member = |zone: &str, index| SegmentMember {
            segment: SegmentId::random(),
            node: NodeName(format!("{zone}{index}")),
            az: AzName(zone.to_owned()),
            address: format!("{zone}{index}"),
            way: Way::Stays,
            share: Share::WHOLE,
        };
        let zones = ZONES.map(|zone| Vec::from_iter((0..shares.max(2)).map(|index| member(zone, index))));
        let membership = match shares {
            1 => Membership::first(zones.concat()),
            _ => Membership::with_shares(zones.into(), count(shares)),
        };
        let sizes = membership
            .all_members()
            .map(|it| (it.segment, holder_gigabytes * GB));
        self.volumes.push(Volume {
            id: VolumeId::random(),
            page_bytes: sizes.collect(),
            membership,
            condition: Condition::Settled,
            is_managed: true,
        });
    }

    fn resize(&mut self, holder_gigabytes: u64) {
        let sizes = self.volumes[0].page_bytes.values_mut();
        sizes.for_each(|bytes| *bytes = holder_gigabytes * GB);
    }

    fn node(&self, name: &str) -> Node {
        let sizes = Vec::from_iter(self.volumes.iter().filter_map(|volume| {
            let member = volume.membership.all_members().find(|it| it.node.0 == name)?;
            Some(volume.page_bytes[&member.segment])
        }));
        let (disk, page_bytes) = (self.disks[name], sizes.iter().sum::<u64>());
        let room = (disk - page_bytes).saturating_sub(disk / 10) * 10 / 13;
        Node {
            name: NodeName(name.to_owned()),
            az: AzName(name[..1].to_owned()),
            address: name.to_owned(),
            free_bytes: disk - page_bytes,
            room_bytes: Some(room.min(self.max_segment_bytes.unwrap_or(room))),
            max_segment_bytes: self.max_segment_bytes,
            segments: sizes.len() as u64,
            page_bytes,
            log_bytes: 0,
        }
    }

    fn now(&self) -> Monotonic {
        Monotonic(Duration::from_secs(self.seconds))
    }

    fn decide_after(&mut self, seconds: u64, is_running: bool) -> Decision {
        self.seconds += seconds;
        let nodes = Vec::from_iter(self.disks.keys().map(|name| self.node(name)));
        self.planner.decide(self.now(), &nodes, &self.volumes, is_running)
    }

    /// Returns the step that is due once the present state has lasted.
    fn step(&mut self) -> Option<Step> {
        self.decide_after(0, true);
        self.decide_after(WAIT_SECONDS, false).start.map(|(_, step)| step)
    }

    fn obstacles(&mut self) -> String {
        String::from_iter(self.decide_after(0, true).obstacles.into_values())
    }

    /// Carries out all moves of a week, and returns their number.
    fn settle(&mut self) -> usize {
        let mut moves = 0;
        for _ in 0..7 * 86_400 / WAIT_SECONDS / 4 {
            let Some((id, step)) = self.decide_after(4 * WAIT_SECONDS, false).start else {
                continue;
            };
            let Step::Move { from, to, .. } = &step else {
                panic!("expected a move, but it is {step}");
            };
            let volume = self.volumes.iter_mut().find(|it| it.id == id).unwrap();
            assert!(volume.membership.all_members().all(|it| it.node != *to) && from.0[..1] == to.0[..1]);
            let moved = volume.membership.all_members_mut().find(|it| it.node == *from);
            moved.unwrap().node = to.clone();
            self.planner.note_outcome(self.now(), id, &step, true);
            moves += 1;
        }
        moves
    }
}

#[test]
fn a_volume_with_shares_is_split_while_an_equal_node_still_takes_a_parent() {
    let mut world = World::new(4);
    world.add_volume(2, 39);
    assert_eq!((world.step(), world.obstacles().as_str()), (None, ""));
    world.resize(41);
    assert_eq!(world.step(), Some(Step::Split(count(4))));
}

#[test]
fn a_limit_for_segments_or_shares_counts_like_a_small_disk() {
    let mut world = World::new(4);
    world.add_volume(2, 5);
    world.max_segment_bytes = Some(12 * GB);
    assert_eq!(world.step(), Some(Step::Split(count(4))));
    world.max_segment_bytes = None;
    assert_eq!(world.step(), None);
    world.planner = GrowthPlanner::new(GrowthSettings {
        grow_after: Some(Duration::ZERO),
        max_share_bytes: Some(4 * GB),
    });
    assert_eq!(world.step(), Some(Step::Split(count(4))));
}

#[test]
fn a_volume_with_one_share_is_never_split() {
    let mut world = World::new(8);
    world.add_volume(1, 65);
    assert_eq!(world.step(), None);
    assert!(world.obstacles().contains("--shares 2"));
}

#[test]
fn a_step_waits_for_a_lasting_need_and_for_the_running_step() {
    let mut world = World::new(4);
    world.add_volume(2, 45);
    assert_eq!(world.decide_after(0, false).start, None);
    world.resize(35);
    assert_eq!(world.decide_after(WAIT_SECONDS - 1, false).start, None);
    world.resize(45);
    assert_eq!(world.decide_after(1, false).start, None);
    assert_eq!(world.decide_after(WAIT_SECONDS, true).start, None);
    assert!(world.decide_after(0, false).start.is_some());
}

#[test]
fn volumes_that_heal_or_are_run_by_hand_are_left_alone() {
    let mut world = World::new(4);
    world.add_volume(2, 45);
    world.volumes[0].condition = Condition::Healing;
    assert_eq!(world.step(), None);
    (world.volumes[0].condition, world.volumes[0].is_managed) = (Condition::Settled, false);
    assert_eq!(world.step(), None);
}

#[test]
fn a_split_without_nodes_or_space_is_an_obstacle() {
    let mut world = World::new(3);
    world.add_volume(2, 45);
    assert_eq!(world.step(), None);
    assert!(world.obstacles().contains("zone a lacks 1"));
    world.add_nodes(3, 50);
    assert!(
        world
            .obstacles()
            .contains("node a3 lacks the space for a new holder")
    );
    world.add_nodes(3, 100);
    world.disks.insert("b1".to_owned(), 49 * GB);
    assert!(world.obstacles().contains("node b1 lacks the space to compact"));
}

#[test]
fn larger_nodes_are_preferred_to_a_split() {
    let mut world = World::new(2);
    world.add_volume(2, 45);
    (2..4).for_each(|index| world.add_nodes(index, 400));
    assert_eq!(world.settle(), 6);
    assert_eq!(world.node("a0").segments, 0);
}

#[test]
fn a_split_that_has_freed_nothing_is_not_followed_by_another() {
    let mut world = World::new(8);
    world.add_volume(2, 45);
    assert_eq!(world.step(), Some(Step::Split(count(4))));
    let id = world.volumes.remove(0).id;
    world.add_volume(4, 45);
    world.volumes[0].id = id;
    assert_eq!(world.step(), None);
    assert!(world.obstacles().contains("has not freed space"));
    world.resize(23);
    assert_eq!(world.step(), None);
    world.resize(45);
    assert_eq!(world.step(), Some(Step::Split(count(8))));
}

#[test]
fn without_growth_only_an_unfinished_split_continues() {
    let mut world = World::new(4);
    world.planner = GrowthPlanner::new(GrowthSettings {
        grow_after: None,
        max_share_bytes: None,
    });
    world.add_volume(2, 45);
    world.add_volume(1, 40);
    assert_eq!((world.step(), world.obstacles().as_str()), (None, ""));
    world.volumes[0].membership.share_count = count(4);
    world.volumes[0].condition = Condition::SplitWaitsFor(NodeName("a1".to_owned()));
    assert_eq!(world.step(), None);
    assert!(world.obstacles().contains("node a1 is unavailable"));
    world.volumes[0].condition = Condition::Splitting;
    assert_eq!(world.step(), Some(Step::Split(count(4))));
}

#[test]
fn a_single_segment_does_not_move_to_an_equal_spare() {
    let mut world = World::new(3);
    world.add_volume(1, 50);
    assert_eq!(world.settle(), 0);
}

#[test]
fn added_nodes_get_segments_and_nothing_moves_back() {
    let mut world = World::new(2);
    (0..12).for_each(|index| world.add_volume(1 + index % 2, 4));
    assert_eq!(world.settle(), 0);
    world.add_nodes(2, 100);
    let moves = world.settle();
    let arrived = ZONES.map(|zone| world.node(&format!("{zone}2")).segments);
    assert_eq!((arrived, moves), ([6; 3], 18));
    // The stores of the new nodes are about to be compacted.
    for volume in &mut world.volumes {
        for member in volume
            .membership
            .all_members()
            .filter(|it| it.node.0.ends_with('2'))
        {
            volume.page_bytes.insert(member.segment, 6 * GB);
        }
    }
    assert_eq!(world.settle(), 0);
}

#[test]
fn a_full_node_is_relieved_by_a_node_that_is_only_somewhat_emptier() {
    let mut world = World::new(2);
    (0..17).for_each(|_| world.add_volume(1, 5));
    assert!(world.obstacles().contains("node a0 is nearly full"));
    world.add_nodes(2, 15);
    assert_eq!(world.settle(), 6);
    assert_eq!((world.node("a0").segments, world.obstacles().as_str()), (16, ""));
}

#[test]
fn a_node_that_has_failed_to_take_a_segment_is_avoided_for_a_while() {
    let mut world = World::new(2);
    (0..4).for_each(|_| world.add_volume(1, 5));
    world.disks.insert("a2".to_owned(), 100 * GB);
    let step = world.step().unwrap();
    let id = world.volumes[0].id;
    world.planner.note_outcome(world.now(), id, &step, false);
    assert_eq!(world.decide_after(1, false).start, None);
    world.seconds += WAIT_SECONDS;
    assert!(world.step().is_some());
}
