//! A deterministic simulation of the whole protocol. docs/internals/verification.md says what it covers.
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
mod peers;
mod rebuild;
mod requests;
mod segment;
mod shares;
mod succession;
mod takeover;
mod volume;
mod world;
mod writer;

use testkit::seeds::{for_each_seed, report_counts, seeds};
use world::World;

/// The name of these tests for `cargo xtask test`.
const SUITE: &str = "sim_protocol";
/// Events that must not be rare.
const EXPECTED: [&str; 14] = [
    "changes finished",
    "changes of two members",
    "changes reverted",
    "commits durable after their timeout",
    "histories shortened",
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
    let runs = for_each_seed(SUITE, seeds(1000, 100_000), |seed| World::new(seed, None).run());
    report_counts(&runs, &EXPECTED);
}

#[test]
fn a_seed_determines_the_whole_run() {
    assert_eq!(World::new(7, None).run(), World::new(7, None).run());
}
