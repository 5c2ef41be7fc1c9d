//! Whole nodes and the client library on simulated machines, with faults that a seed determines. Each run is a process of
//! `src/bin/simulate_nodes`. docs/verification.md says what it covers.

use std::collections::BTreeMap;
use std::process::Command;

use testkit::seeds::{for_each_seed, report_counts, seeds, violation};

type Counts = BTreeMap<String, u64>;

/// Events that must not be rare.
const EXPECTED: [&str; 9] = [
    "changes finished",
    "files torn",
    "logs cut",
    "logs trimmed",
    "reads by observers",
    "renewals",
    "rounds of pages",
    "takeovers during a change",
    "writers fenced",
];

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
            print!("{messages}");
            counts
        }
        (None, messages) => violation("simulate_nodes", messages),
    });
    report_counts(&runs, &EXPECTED);
}

#[test]
fn a_seed_determines_every_switch_of_threads_and_every_byte_sent_with_and_without_a_log() {
    for seed in 1..=10 {
        let [silent, logged] = ["off", "info"].map(|level| {
            let (outcome, messages) = run(program(seed).env("RUST_LOG", level));
            outcome.unwrap_or_else(|| panic!("{messages}"))
        });
        assert_eq!(silent, logged, "seed {seed}");
    }
}

#[test]
fn disks_that_only_pretend_to_sync_are_found() {
    let mut messages = (1..=20).map(|seed| run(program(seed).arg("--lying-disks")).1);
    assert!(messages.any(|messages| messages.contains("no damage: ")));
}
