//! Whole nodes and the client library on simulated machines, with faults that a seed determines. Each run is a process of
//! `src/bin/simulate_nodes`. docs/verification.md says what it covers.

use std::collections::BTreeMap;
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

#[test]
fn with_any_seed_nothing_acknowledged_is_lost_and_the_volume_heals() {
    let runs = for_each_seed("sim", seeds(1000, 10_000), |seed| match run(&mut program(seed)) {
        (Some((_, counts)), messages) => {
            if is_traced() {
                print!("{messages}");
            }
            counts
        }
        (None, messages) => violation("simulate_nodes", shorten(&messages)),
    });
    report_counts(&runs, &EXPECTED);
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
