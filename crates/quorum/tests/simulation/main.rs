//! A deterministic simulation of the whole protocol. docs/verification.md says what it covers.
//!
//! The decisions are the product's: `SegmentMachine`, `Takeover`, `Watermarks`, `Planner`. Disks, clocks, the network and
//! the code that drives them are simulated, and a seed determines everything. `PG_QUORUM_TEST_TRACE=1` prints each event.

mod changes;
mod checkers;
mod faults;
mod healing;
mod log;
mod mutations;
mod network;
mod oracle;
mod peers;
mod random;
mod requests;
mod seeds;
mod segment;
mod succession;
mod takeover;
mod volume;
mod world;
mod writer;

use seeds::{for_each_seed, seeds};
use world::{Counts, World};

/// A simulation in which these are rare proves little.
const EXPECTED: [&str; 13] = [
    "changes finished",
    "changes of two members",
    "changes reverted",
    "commits durable after their timeout",
    "logs cut",
    "logs trimmed",
    "newer memberships in promises",
    "renewals",
    "restarts with a torn tail",
    "segments lost",
    "segments retired",
    "snapshots copied",
    "takeovers during a change",
];

#[test]
fn with_any_seed_nothing_acknowledged_is_lost_and_the_volume_heals() {
    let runs = for_each_seed(seeds(1000, 100_000), |seed| World::new(seed, None).run());
    let mut total = Counts::new();
    for (what, count) in runs.iter().flatten() {
        *total.entry(what).or_default() += count;
    }
    println!("{} seeds, no violation: {total:#?}", runs.len());
    for what in EXPECTED {
        assert!(
            total.get(what).copied().unwrap_or(0) >= runs.len() as u64 / 100,
            "too few {what}"
        );
    }
}

#[test]
fn a_seed_determines_the_whole_run() {
    assert_eq!(World::new(7, None).run(), World::new(7, None).run());
}
