//! Whole nodes and the client library on simulated machines, with faults that a seed determines. Each run is a process of
//! `src/bin/simulate_nodes`. docs/internals/verification.md says what it covers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::process::Command;

use testkit::seeds::{for_each_seed, report_counts, seeds, violation};

type Counts = BTreeMap<String, u64>;

/// Events that must not be rare.
const EXPECTED: [&str; 15] = [
    "changes finished",
    "changes of page members",
    "exports",
    "files torn",
    "logs cut",
    "logs trimmed",
    "reads by observers",
    "reads with an old membership",
    "rebuilds",
    "renewals",
    "rounds of pages",
    "shares split",
    "stores narrowed",
    "takeovers during a change",
    "writers fenced",
];

/// The same for runs with two regions.
const EXPECTED_OF_REGIONS: [&str; 8] = [
    "commands continued late",
    "commands failed",
    "commands killed",
    "faults of the link",
    "followers diverged",
    "relays killed",
    "servers refused by a follower",
    "tails lost",
];

/// One run in this many has two regions. It takes the CPU time of `REGIONS_COST` others, and their place.
const REGIONS_EVERY: u64 = 50;
const REGIONS_COST: u64 = 12;

/// How much of a failed run's log to show.
const LAST_LINES: usize = 100;

fn is_traced() -> bool {
    std::env::var_os("PG_QUORUM_TEST_TRACE").is_some()
}

fn shorten(messages: &str) -> String {
    let lines = Vec::from_iter(messages.lines());
    let left_out = if is_traced() {
        0
    } else {
        lines.len().saturating_sub(LAST_LINES)
    };
    lines[left_out..].join("\n")
}

fn program(seed: u64) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate_nodes"));
    command.arg(seed.to_string());
    command
}

/// Returns the run's digest and counts, unless it fails, and its messages.
fn run(program: &mut Command) -> (Option<(u64, Counts)>, String) {
    let output = program.output().expect("cargo has built it");
    let messages = String::from_utf8_lossy(&output.stderr);
    match output.status.success() {
        true => (
            serde_json::from_slice(&output.stdout).expect("it prints JSON"),
            messages.into_owned(),
        ),
        false => (None, format!("{messages}{}", output.status)),
    }
}

/// Returns the counts of a run that must not fail.
fn counts_of(program: &mut Command) -> Counts {
    match run(program) {
        (Some((_, counts)), messages) => {
            if is_traced() {
                print!("{messages}");
            }
            counts
        }
        (None, messages) => violation("simulate_nodes", shorten(&messages)),
    }
}

fn story(name: &str, seed: u64) -> Counts {
    counts_of(program(seed).args(["--regions", name]))
}

/// Returns the seeds for one volume, and those for two regions. Both begin with the first seed.
fn divided_seeds() -> [RangeInclusive<u64>; 2] {
    let (first, last) = seeds(1000, 10_000).into_inner();
    let regions = (last - first + 1) / REGIONS_EVERY;
    [
        first..=last - regions * REGIONS_COST,
        first..=first + regions.saturating_sub(1),
    ]
}

#[test]
fn with_any_seed_nothing_acknowledged_is_lost_and_the_volume_heals() {
    let [seeds, _] = divided_seeds();
    let runs = for_each_seed("sim", seeds, |seed| counts_of(&mut program(seed)));
    report_counts(&runs, &EXPECTED);
}

#[test]
fn no_interrupted_switchover_leaves_two_primaries() {
    let [_, seeds] = divided_seeds();
    let runs = for_each_seed("sim", seeds, |seed| story("mixed", seed));
    assert!(runs.iter().all(|counts| counts["switchovers"] == 10));
    report_counts(&runs, &EXPECTED_OF_REGIONS);
}

#[test]
fn a_seed_determines_every_switch_of_threads_and_every_byte_sent() {
    for seed in 1..=10 {
        let [first, second] = [(); 2].map(|()| run(&mut program(seed)));
        assert!(first.0.is_some(), "{}", first.1);
        assert!(first == second, "seed {seed}");
    }
}

#[test]
fn disks_that_only_pretend_to_sync_are_found() {
    let mut messages = (1..=20).map(|seed| run(program(seed).arg("--lying-disks")).1);
    assert!(messages.any(|messages| messages.contains("no damage: ")));
}

#[test]
fn a_volume_that_is_rebuilt_before_its_first_vdl_starts_and_heals() {
    let runs = for_each_seed("sim", 1..=2, |seed| counts_of(program(seed).arg("--early-loss")));
    assert!(runs.iter().any(|counts| counts.contains_key("rebuilds")));
}

mod long {
    use super::*;

    /// Runs a story with a few seeds, and returns how often something has happened in all of them.
    fn total(what: &str, run: fn(u64) -> Counts) -> u64 {
        let runs = for_each_seed("sim", 1..=4, run);
        runs.iter().filter_map(|counts| counts.get(what)).sum()
    }

    /// Each seed stands for ten messages. The sweep ends when twenty commands in a row have finished before theirs.
    #[test]
    fn a_switchover_that_is_killed_after_any_message_can_be_repeated() {
        let mut killed = 0;
        for first in (1..).step_by(2) {
            let runs = for_each_seed("sim", first..=first + 1, |seed| story("kills", seed));
            match runs
                .iter()
                .filter_map(|counts| counts.get("commands killed"))
                .sum()
            {
                0_u64 => break,
                more => killed += more,
            }
        }
        println!("{killed} switchovers were killed");
        assert!(killed > 300);
    }

    #[test]
    fn a_paused_writer_cannot_take_a_demoted_volume_back() {
        assert!(total("paused writers fenced", |seed| story("paused-writer", seed)) >= 8);
    }

    #[test]
    fn a_segment_that_missed_the_promotion_joins() {
        let what = "commits on a member that missed the promotion";
        assert_eq!(total(what, |seed| story("absent-member", seed)), 8);
    }

    #[test]
    fn a_follower_never_gets_a_record_that_is_cut() {
        assert!(total("tails lost", |seed| story("cut-tail", seed)) > 0);
    }

    #[test]
    fn an_old_primary_beyond_the_fork_stops_as_diverged_and_takes_no_record() {
        assert!(total("followers diverged", |seed| story("loss", seed)) > 0);
    }

    #[test]
    fn with_a_bound_of_zero_a_promotion_loses_no_acknowledged_commit() {
        assert_eq!(total("promotions under a bound", |seed| story("bound", seed)), 4);
    }

    #[test]
    fn a_paused_command_cannot_finish_a_switchover_that_was_taken_back() {
        assert!(total("commands continued late", |seed| story("taken-back", seed)) > 0);
    }
}
