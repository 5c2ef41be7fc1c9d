//! The peak resident memory of a node with fifty busy volumes, beside its budget. A test of the suite `limits` supplies the load.

use std::process::Stdio;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::figure::Figures;
use super::setup::Bench;
use crate::setup::cargo;

/// The line that the test prints.
#[derive(Deserialize)]
struct Peaks {
    budget_mb: f64,
    busy_mb: f64,
    restart_mb: f64,
}

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let output = cargo(&["test", "--release", "--workspace", "--test=storage", "--"])
        .args(["--nocapture", "fifty_volumes_stay_within_the_memory_budget"])
        .env("PG_QUORUM_TEST_FULL", if bench.options.quick { "0" } else { "1" })
        .stderr(Stdio::inherit())
        .output()
        .context("run cargo")?;
    // The test fails if it misses the goal, but only after it has printed its figures.
    let text = String::from_utf8_lossy(&output.stdout);
    let peaks: Peaks = text
        .lines()
        .find_map(|line| serde_json::from_str(line).ok())
        .with_context(|| format!("the load has failed:\n{text}"))?;
    figures.compare("busy_volumes_memory", peaks.busy_mb, peaks.budget_mb, "MB")?;
    figures.compare(
        "busy_volumes_memory_after_kill",
        peaks.restart_mb,
        peaks.budget_mb,
        "MB",
    )
}
