//! A simulation of the rules for shares. The planners, the share floor and the choice of a fork are the product's. Members are reduced to
//! the range of their log and the share of their store, and each step is atomic.

mod checkers;
mod holders;
mod writer;

use std::collections::BTreeMap;
use std::time::Duration;

use quorum::Monotonic;
use quorum::shares::HolderLog;
use quorum::writer::heal::{Planner, halved};
use testkit::Random;
use testkit::seeds::{for_each_seed, report_counts, seeds, violation};
use types::{Epoch, Lsn, Membership, SegmentMember, Share, ShareCount};

use crate::SUITE;
use crate::mutations::Rule;
use crate::volume::{BASE, assigned_segment, first_membership, index_of, member};

const ZONES: usize = 3;
const TICK: Duration = Duration::from_secs(1);
const FAULTY_TICKS: usize = 80;
const HEALING_TICKS: usize = 400;
const REPLACE_AFTER: Duration = Duration::from_secs(5);
const LONGEST_ABSENCE: Duration = Duration::from_secs(12);

/// Events that must not be rare.
const EXPECTED: [&str; 6] = [
    "clones",
    "clones refused",
    "members left behind",
    "proposals lost",
    "stores copied",
    "stores narrowed",
];

#[test]
fn with_any_seed_each_share_keeps_its_zones_and_the_split_ends() {
    let runs = for_each_seed(SUITE, seeds(300, 20_000), |seed| World::new(seed, None).run());
    report_counts(&runs, &EXPECTED);
}

/// Two voters get the proposal of a split, and the next holder of the volume takes it with the other four.
#[test]
fn an_unsettled_split_deletes_nothing() {
    let mut world = World::with_shares(Random::new(1), [1, 2], None);
    world.planner.order_split(world.aim, world.now);
    world.heal();
    assert!(world.membership.has_shares());
    let members = world.members();
    members[..2].iter().for_each(|member| world.work(member));
    world.take_over_with(&members[2..]);
    assert!(!world.membership.has_shares());
    assert!(
        world
            .segments
            .iter()
            .all(|segment| segment.store == Some(Share::WHOLE))
    );
}

#[test]
fn a_permission_to_narrow_counts_only_under_its_own_membership() {
    let split = halved(&first_membership()).unwrap();
    let (epoch, version) = split.rank();
    let machine = assigned_segment(0, 0, split).machine;
    assert_eq!(machine.permitted_share(epoch, version), Share::new(0, count(2)));
    assert_eq!(machine.permitted_share(epoch, version - 1), None);
    assert_eq!(
        machine.permitted_share(Epoch { number: 1, ..epoch }, version),
        None
    );
}

struct Segment {
    /// As it is persisted.
    membership: Membership,
    store: Option<Share>,
    log_begin: Lsn,
    /// [`Lsn::INVALID`] until it has accepted an offer.
    scl: Lsn,
    /// What the others last learned about it.
    report: HolderLog,
    away_until: Monotonic,
    is_wiped: bool,
}

pub struct World {
    random: Random,
    without: Option<Rule>,
    now: Monotonic,
    segments: Vec<Segment>,
    /// The writer's.
    membership: Membership,
    planner: Planner,
    vdl: Lsn,
    aim: ShareCount,
    counts: BTreeMap<&'static str, u64>,
}

fn count(shares: u32) -> ShareCount {
    shares.try_into().expect("it is a power of two")
}

fn planner() -> Planner {
    let mut planner = Planner::default();
    planner.replace_after = Some(REPLACE_AFTER);
    planner
}

impl World {
    pub fn new(seed: u64, without: Option<Rule>) -> World {
        let mut random = Random::new(seed);
        let growth = random.pick(&[[1, 2], [1, 4], [2, 4], [4, 4], [4, 8]]);
        World::with_shares(random, growth, without)
    }

    fn with_shares(random: Random, [created, aim]: [u32; 2], without: Option<Rule>) -> World {
        let members = Vec::from_iter((0..ZONES * created.max(2) as usize).map(|index| member(index, index)));
        let in_zone = |zone| Vec::from_iter(members.iter().skip(zone).step_by(ZONES).cloned());
        let membership = match created {
            1 => Membership::first(members.clone()),
            _ => Membership::with_shares((0..ZONES).map(in_zone).collect(), count(created)),
        };
        let segment = |member: &SegmentMember| Segment {
            membership: membership.clone(),
            store: membership.member(member.segment).map(|member| member.share),
            log_begin: BASE.lsn,
            scl: BASE.lsn,
            report: HolderLog::Needs(BASE.lsn),
            away_until: Monotonic::default(),
            is_wiped: false,
        };
        World {
            random,
            without,
            now: Monotonic::default(),
            segments: members.iter().map(segment).collect(),
            membership,
            planner: planner(),
            vdl: BASE.lsn,
            aim: count(aim),
            counts: BTreeMap::new(),
        }
    }

    pub fn run(mut self) -> BTreeMap<&'static str, u64> {
        self.try_import();
        for _ in 0..FAULTY_TICKS {
            self.strike();
            self.tick();
        }
        for _ in 0..HEALING_TICKS {
            if self.is_whole() {
                return self.counts;
            }
            self.planner.order_split(self.aim, self.now);
            self.tick();
        }
        violation("healing completes", format!("{:#?}", self.view()))
    }

    fn tick(&mut self) {
        self.now = self.now.after(TICK);
        self.commit();
        self.heal();
        for member in self.members() {
            if self.answers(&member) && self.random.chance(60) {
                self.work(&member);
            }
        }
        self.check_stores();
    }

    fn strike(&mut self) {
        let members = self.members();
        let victim = &members[self.random.below(members.len())];
        match self.random.below(100) {
            0..35 => {
                let until = self.now.after(self.random.up_to(LONGEST_ABSENCE));
                self.segment_mut(victim).away_until = until;
            }
            35..38 if self.wipes() == 0 => {
                let segment = self.segment_mut(victim);
                (segment.is_wiped, segment.store) = (true, None);
            }
            38..42 => self.planner.order(victim.segment, String::new(), self.now),
            42..52 => self.planner.order_split(self.aim, self.now),
            52 => self
                .planner
                .order_split(self.membership.widest_share().count(), self.now),
            53..68 => self.take_over(),
            68..73 => self.try_clone(),
            _ => {}
        }
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn members(&self) -> Vec<SegmentMember> {
        self.membership.all_members().cloned().collect()
    }

    fn segment(&self, member: &SegmentMember) -> &Segment {
        &self.segments[index_of(member.segment)]
    }

    fn segment_mut(&mut self, member: &SegmentMember) -> &mut Segment {
        &mut self.segments[index_of(member.segment)]
    }

    fn answers(&self, member: &SegmentMember) -> bool {
        let segment = self.segment(member);
        !segment.is_wiped && segment.away_until <= self.now
    }

    fn wipes(&self) -> usize {
        self.segments.iter().filter(|segment| segment.is_wiped).count()
    }
}
