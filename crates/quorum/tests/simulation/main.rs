//! A simulation of the whole protocol, driven by a seed: six segments with a model of the hot log, writers that take
//! the volume from each other and writers that keep it, lost, late and repeated messages, wrong numbers, and crashes
//! between any two steps.
//!
//! It checks all the time that nothing that was acknowledged is ever lost, that two writers never acknowledge different
//! logs, that a segment holds exactly its writer's log, and that no protocol error occurs.

mod node;
mod random;
mod succession;
mod world;

use world::{Stats, World};

/// Number of seeds in a normal test run. `PG_QUORUM_TEST_FULL` runs more.
const SEEDS: u64 = 300;
const SEEDS_FULL: u64 = 20_000;
const STEPS: u32 = 6000;

fn run(seed: u64) -> Stats {
    let mut world = World::new(seed);
    world.add_writer();
    for _ in 0..STEPS {
        world.step();
    }
    world.stats
}

/// Runs a simulation with each seed, and returns the results.
fn for_each_seed<T>(run: fn(u64) -> T) -> Vec<T> {
    let given = std::env::var("PG_QUORUM_TEST_SEED").ok();
    let is_full =
        std::env::var_os("PG_QUORUM_TEST_FULL").is_some_and(|value| value != "0" && !value.is_empty());
    let seeds = match given.map(|seed| seed.parse().expect("PG_QUORUM_TEST_SEED is a number")) {
        Some(seed) => seed..seed + 1,
        None => 1..1 + if is_full { SEEDS_FULL } else { SEEDS },
    };
    let mut results = Vec::new();
    for seed in seeds {
        let outcome = std::panic::catch_unwind(|| run(seed));
        results.push(outcome.unwrap_or_else(|_| {
            panic!(
                "seed {seed} fails; to replay it: \
                 PG_QUORUM_TEST_SEED={seed} cargo test --release -p quorum --test simulation"
            )
        }));
    }
    results
}

#[test]
fn nothing_that_was_acknowledged_is_lost() {
    let mut total = Stats::default();
    for stats in for_each_seed(run) {
        total.add(stats);
    }
    println!("{total:?}");
    // A simulation in which nothing happens proves nothing.
    assert!(total.held > 0 && total.acknowledged > 0 && total.renewed > 0);
}
