//! The planner's rules for a volume that follows another, and for changes of that role.

use std::collections::BTreeMap;
use std::time::Duration;

use agent::messages::{Order, Phase, Report, StartAs};
use api::Policy;
use quorum::Monotonic;
use supervisor::decide::{Command, Lease, Planner, Situation, Slot};

const START_REPLICA: Command = Command::Start(1, StartAs::FollowerReplica);

struct Database {
    planner: Planner,
    now: Monotonic,
    policy: Policy,
    is_follower: bool,
    is_wanted: bool,
    computes: BTreeMap<Slot, Report>,
}

impl Database {
    /// Returns a follower that never sleeps, and whose policy has no replicas.
    fn new() -> Database {
        let mut policy = Policy::default();
        (policy.sleep_after_ms, policy.replicas.min, policy.replicas.max) = (0, 0, 0);
        Database {
            planner: Planner::new(false),
            now: Monotonic(Duration::from_hours(1)),
            policy,
            is_follower: true,
            is_wanted: false,
            computes: BTreeMap::new(),
        }
    }

    fn set(&mut self, slot: Slot, phase: Phase) -> &mut Report {
        let report = self.computes.entry(slot).or_default();
        report.phase = phase;
        report
    }

    /// Returns the commands of one decision in each second. None of them is carried out.
    fn run(&mut self, seconds: u32) -> Vec<Command> {
        let decide = |_| {
            self.now = self.now.after(Duration::from_secs(1));
            self.planner.decide(&Situation {
                now: self.now,
                policy: &self.policy,
                may_run: true,
                is_wanted: self.is_wanted,
                needs_replica: false,
                is_follower: self.is_follower,
                computes: &self.computes,
                lease: Lease::Free,
                machine_cores: 2.0,
            })
        };
        (0..seconds).flat_map(decide).collect()
    }
}

#[test]
fn a_follower_keeps_one_replica_and_gets_no_writer() {
    let mut database = Database::new();
    assert_eq!(database.run(1), [START_REPLICA]);
    database.set(1, Phase::Replica);
    assert_eq!(database.run(600), []);
    database.policy.replicas = api::Bounds { min: 2, max: 2 };
    assert_eq!(database.run(1), [Command::Start(2, StartAs::FollowerReplica)]);
}

#[test]
fn a_follower_wakes_for_a_client_and_sleeps_again() {
    let mut database = Database::new();
    database.policy.sleep_after_ms = 60_000;
    assert_eq!(database.run(5), []);
    database.is_wanted = true;
    assert_eq!(database.run(1), [START_REPLICA]);
    database.is_wanted = false;
    database.set(1, Phase::Replica);
    assert_eq!(
        database.run(10),
        [Command::Order(1, Order::StopIfIdle(Duration::ZERO))]
    );
    database.computes.clear();
    assert_eq!(database.run(60), []);
    assert!(!database.planner.is_awake());
}

#[test]
fn a_demoted_writer_has_time_to_become_a_replica() {
    let mut database = Database::new();
    database.is_follower = false;
    database.set(1, Phase::Writer);
    database.run(20);
    database.is_follower = true;
    assert_eq!((database.run(2), database.planner.ready_writer()), (vec![], None));
    database.set(1, Phase::Starting);
    assert_eq!(database.run(30), []);
    database.set(1, Phase::Replica);
    assert_eq!(database.run(600), []);
}

#[test]
fn after_a_promotion_a_writer_starts_only_if_no_replica_takes_over() {
    let mut database = Database::new();
    database.set(1, Phase::Replica);
    database.run(60);
    database.is_follower = false;
    assert_eq!(database.run(10), []);
    assert_eq!(database.run(1), [Command::Start(2, StartAs::Writer)]);
}

#[test]
fn a_promotion_wakes_a_sleeping_follower() {
    let mut database = Database::new();
    database.policy.sleep_after_ms = 60_000;
    assert_eq!(database.run(5), []);
    database.is_follower = false;
    assert_eq!(database.run(1), [Command::Start(1, StartAs::Writer)]);
}

#[test]
fn a_replica_is_replaced_when_the_log_has_higher_limits() {
    let mut database = Database::new();
    let report = database.set(1, Phase::Replica);
    (report.limits, report.logged_limits) = ([100; 5], [100, 50, 100, 100, 100]);
    assert_eq!(database.run(5), []);
    database.set(1, Phase::Replica).logged_limits[0] = 200;
    assert_eq!(database.run(1), [Command::Order(1, Order::Stop)]);
}

#[test]
fn failing_starts_of_a_followers_replica_become_rare() {
    let (mut database, mut starts) = (Database::new(), 0);
    for _ in 0..600 {
        for command in database.run(1) {
            assert_eq!(command, START_REPLICA);
            database
                .planner
                .note_failure(database.now, 1, "it fails".to_owned());
            starts += 1;
        }
    }
    assert!((12..20).contains(&starts), "{starts}");
}
