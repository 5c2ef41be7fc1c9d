//! The planner among simulated computes, clients and faults. A run has a stormy part, in which `checkers` judges every command, and
//! a calm one, in which the database must reach what its policy promises.

mod checkers;
mod compute;
mod followers;
mod placement;
mod pods;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use testkit::seeds::{for_each_seed, report_counts, seeds, violation};
use world::World;

fn expect(world: &mut World, what: &str, seconds: u64, holds: impl Fn(&World) -> bool) {
    let deadline = world.now.after(Duration::from_secs(seconds));
    while !holds(world) {
        if world.now > deadline {
            violation(
                "liveness",
                format!("{what}: {:#?} {:#?}", world.computes, world.planner),
            );
        }
        world.step();
    }
}

fn run(seed: u64) -> BTreeMap<&'static str, u64> {
    let mut world = World::new(seed);
    for _ in 0..1000 {
        world.disturb();
        world.step();
    }
    world.calm_down();
    let replicas = world.policy.replicas;
    world.is_client_waiting = true;
    world.has_job = true;
    expect(&mut world, "frozen computes go", 700, |world| {
        world.computes.values().all(|compute| !compute.is_frozen)
    });
    expect(&mut world, "a client is served", 60, |world| {
        !world.is_client_waiting
    });
    world.crash_all();
    world.restart_supervisor();
    expect(&mut world, "a job runs again without a client", 30, |world| {
        world.writer().is_some()
    });
    world.reader_cores = 100.0;
    expect(&mut world, "load adds replicas", 120, |world| {
        world.replicas() == replicas.max
    });
    world.reader_cores = 0.0;
    expect(&mut world, "quiet removes them", 120, |world| {
        world.computes.len() == 1 + replicas.min as usize
    });
    let epoch = world.epoch + 1;
    world.change_image();
    expect(
        &mut world,
        "one failover replaces outdated computes",
        1900,
        |world| {
            !world.has_outdated() && world.epoch == epoch && world.computes.len() == 1 + replicas.min as usize
        },
    );
    world.has_job = false;
    expect(&mut world, "it sleeps", 60, |world| !world.planner.is_awake());
    world.restart_supervisor();
    (0..20).for_each(|_| world.step());
    if world.epoch != epoch || !world.computes.is_empty() {
        violation(
            "sleep",
            "the sleep has caused a takeover, or has not lasted".to_owned(),
        );
    }
    world.counts
}

#[test]
fn decisions_keep_their_promises_with_any_seed() {
    let runs = for_each_seed("sim_supervisor", seeds(500, 20_000), run);
    report_counts(
        &runs,
        &[
            "takeovers",
            "lost races",
            "refused sleeps",
            "drains",
            "kills",
            "promotions",
            "new supervisors",
        ],
    );
}

#[test]
fn failing_starts_become_rare_and_go_on() {
    let mut world = World::new(1);
    world.calm_down();
    (world.policy.sleep_after_ms, world.do_starts_fail) = (0, true);
    let end = world.now.after(Duration::from_mins(10));
    expect(&mut world, "time passes", 601, |world| world.now >= end);
    assert!((12..20).contains(&world.counts["starts"]), "{:?}", world.counts);
    (world.do_starts_fail, world.is_client_waiting) = (false, true);
    expect(
        &mut world,
        "a client does not wait for the long delay",
        12,
        |world| !world.is_client_waiting,
    );
}

#[test]
fn a_wake_without_a_login_ends_early() {
    let mut world = World::new(1);
    world.calm_down();
    (world.policy.sleep_after_ms, world.is_client_waiting) = (3_600_000, true);
    world.step();
    world.is_client_waiting = false;
    expect(&mut world, "it wakes", 5, |world| world.writer().is_some());
    expect(&mut world, "it sleeps", 20, |world| !world.planner.is_awake());
}
