//! The planner's rules for a database whose computes run in several regions.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::messages::{Order, Phase, Report, StartAs};
use api::{Bounds, Policy, REGION_SLOTS};
use quorum::Monotonic;
use supervisor::decide::{Command, Lease, Planner, Situation, Slot};

/// Its computes take three seconds to start, and obey immediately.
struct Database {
    planner: Planner,
    now: Monotonic,
    policy: Policy,
    is_follower: bool,
    /// The region in which no compute can start.
    full_region: Option<u32>,
    computes: BTreeMap<Slot, Report>,
    starting: BTreeMap<Slot, (Monotonic, Phase)>,
    promotions: u32,
}

impl Database {
    fn new(regions: &[u32], replicas: u32) -> Database {
        let mut database = Database {
            planner: Planner::new(false),
            now: Monotonic(Duration::from_hours(1)),
            policy: Policy {
                sleep_after_ms: 0,
                replicas: Bounds {
                    min: replicas,
                    max: replicas,
                },
                ..Policy::default()
            },
            is_follower: false,
            full_region: None,
            computes: BTreeMap::new(),
            starting: BTreeMap::new(),
            promotions: 0,
        };
        database.planner.place(regions.to_vec());
        database
    }

    /// Returns the regions of the writer and of the replicas after two minutes.
    fn settle(&mut self) -> (Option<u32>, Vec<u32>) {
        for _ in 0..120 {
            self.now = self.now.after(Duration::from_secs(1));
            for (slot, (_, phase)) in self.starting.extract_if(.., |_, (due, _)| *due <= self.now) {
                self.computes.get_mut(&slot).unwrap().phase = phase;
            }
            let commands = self.planner.decide(&Situation {
                now: self.now,
                policy: &self.policy,
                may_run: true,
                is_wanted: false,
                needs_replica: false,
                is_follower: self.is_follower,
                computes: &self.computes,
                lease: Lease::Unknown,
                machine_cores: 2.0,
            });
            commands.into_iter().for_each(|command| self.obey(command));
        }
        let regions = |phase| {
            Vec::from_iter(
                self.computes
                    .iter()
                    .filter(|(_, it)| it.phase == phase)
                    .map(|(slot, _)| slot / REGION_SLOTS),
            )
        };
        (regions(Phase::Writer).pop(), regions(Phase::Replica))
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Start(slot, _) if Some(slot / REGION_SLOTS) == self.full_region => {
                self.planner.note_failure(self.now, slot, "no room".to_owned())
            }
            Command::Start(slot, role) => {
                let phase = if role == StartAs::Writer {
                    Phase::Writer
                } else {
                    Phase::Replica
                };
                assert!(self.computes.insert(slot, Report::default()).is_none());
                self.starting
                    .insert(slot, (self.now.after(Duration::from_secs(3)), phase));
            }
            Command::Order(slot, Order::Promote) => {
                self.promotions += 1;
                for (other, report) in self
                    .computes
                    .iter_mut()
                    .filter(|(_, it)| it.phase != Phase::Starting)
                {
                    report.phase = if *other == slot {
                        Phase::Writer
                    } else {
                        Phase::Replica
                    };
                }
            }
            Command::Order(slot, Order::Drain) => self.computes.get_mut(&slot).unwrap().is_draining = true,
            Command::Order(slot, _) | Command::Kill(slot) | Command::Remove(slot) => {
                drop(self.computes.remove(&slot))
            }
        }
    }
}

#[test]
fn each_other_region_has_a_replica_which_counts_among_those_of_the_policy() {
    assert_eq!(Database::new(&[2], 0).settle(), (Some(2), vec![]));
    assert_eq!(Database::new(&[2, 3, 1], 0).settle(), (Some(2), vec![1, 3]));
    assert_eq!(Database::new(&[1, 2], 1).settle(), (Some(1), vec![2]));
    assert_eq!(Database::new(&[1, 2], 3).settle(), (Some(1), vec![1, 2, 2]));
    let mut follower = Database::new(&[1, 2], 0);
    follower.is_follower = true;
    assert_eq!(follower.settle(), (None, vec![1, 2]));
}

#[test]
fn a_region_that_returns_gets_the_replica_and_the_writer_stays() {
    let mut database = Database::new(&[2], 1);
    assert_eq!(database.settle(), (Some(2), vec![2]));
    database.planner.place(vec![1, 2]);
    assert_eq!(database.settle(), (Some(2), vec![1]));
    assert_eq!(database.promotions, 0);
}

#[test]
fn one_failover_replaces_outdated_computes_and_ends_in_the_first_region() {
    for (before, replicas) in [([1, 2], 0), ([2, 1], 0), ([1, 2], 2)] {
        let mut database = Database::new(&before, replicas);
        database.settle();
        database.planner.place(vec![1, 2]);
        database
            .computes
            .values_mut()
            .for_each(|it| it.is_outdated = true);
        let (writer, mut others) = database.settle();
        assert_eq!(
            (writer, database.promotions, others.len() as u32),
            (Some(1), 1, replicas.max(1))
        );
        assert_eq!(others.pop(), Some(2));
        assert!(database.computes.values().all(|it| !it.is_outdated));
    }
}

#[test]
fn a_writer_that_cannot_start_in_its_region_starts_in_the_next() {
    let mut database = Database::new(&[1, 2], 0);
    database.full_region = Some(1);
    assert_eq!(database.settle().0, Some(2));
    database.full_region = None;
    assert_eq!(database.settle(), (Some(2), vec![1]));
}
