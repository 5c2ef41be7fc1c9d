//! A deterministic simulation of a database with several sites. docs/internals/verification.md says what it covers.
//!
//! The decisions and formats are the product's: `Certifier`, `Commit`, `next_step`, `Confirmations`, `WriteSet`. PostgreSQL, the
//! network and the code that drives them are simulated, and a seed determines everything. `PG_QUORUM_TEST_TRACE=1` prints events.

mod applier;
mod checkers;
mod context;
mod journal;
mod mutations;
mod session;
mod site;
mod workload;
mod world;

use testkit::seeds::{Violation, report_counts, seeds, try_seed};
use world::World;

const COMMAND: &str = "cargo test -p sites --test active_active with_any_seed";
/// Events that must not be rare.
const EXPECTED: [&str; 14] = [
    "abandoned after acceptance",
    "abandoned in doubt",
    "blockers rolled back",
    "canceled",
    "commits taken back by a crash",
    "committed after a lost answer",
    "constraint errors",
    "fences renewed",
    "journal tails lost",
    "refused: conflict",
    "refused: fenced",
    "refused: outdated",
    "refused: reserved",
    "schema changes",
];

#[test]
fn with_any_seed_sites_stay_equal_and_keep_snapshot_isolation() {
    let run = |seed| {
        try_seed(|| World::new(seed, None).run()).unwrap_or_else(|Violation { checker, message }| {
            panic!(
                "seed {seed} fails; to replay it: PG_QUORUM_TEST_SEED={seed} {COMMAND}\n{checker}: {message}"
            )
        })
    };
    report_counts(&Vec::from_iter(seeds(500, 20_000).map(run)), &EXPECTED);
}

#[test]
fn a_seed_determines_the_whole_run() {
    assert_eq!(World::new(7, None).run(), World::new(7, None).run());
}
