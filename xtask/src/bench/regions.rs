//! A follower that is 40 ms away from its source. The suite `regions` has the two regions and their link, and takes the measurements.

use std::process::Stdio;

use anyhow::{Context, Result};
use deployment::Binaries;
use serde::Deserialize;

use super::figure::{Figures, median, quantile};
use super::setup::Bench;
use crate::setup::cargo;

/// The line that the suite prints. Times are in seconds, and ours come before those of stock PostgreSQL.
#[derive(Deserialize)]
struct Measurements {
    lags: [Vec<f64>; 2],
    /// For each round, the bytes on the link and those of the WAL.
    bytes: Vec<(f64, f64)>,
    commits: [Vec<f64>; 2],
    switchovers: Vec<f64>,
    failovers: Vec<f64>,
}

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let output = cargo(&["test", "--release", "--workspace", "--test=replication", "--"])
        .args(["--nocapture", "--ignored", "measure_two_regions"])
        .env("PG_QUORUM_TEST_FULL", if bench.options.quick { "0" } else { "1" })
        .env(Binaries::MAJOR_VARIABLE, bench.binaries.major.to_string())
        .stderr(Stdio::inherit())
        .output()
        .context("run cargo")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let measured: Measurements = text
        .lines()
        .find_map(|line| serde_json::from_str(line).ok())
        .with_context(|| format!("the measurement has failed:\n{text}"))?;
    let [mut ours, mut stock] = measured.lags;
    for percent in [50, 95] {
        let [ours, stock] = [&mut ours, &mut stock].map(|lags| quantile(lags, percent) * 1000.0);
        figures.compare(&format!("far_lag_p{percent}"), ours, stock, "ms")?;
    }
    let (link, wal): (Vec<f64>, Vec<f64>) = measured
        .bytes
        .iter()
        .map(|(link, wal)| (link / 1e6, wal / 1e6))
        .unzip();
    figures.compare_rounds("bytes_between_regions", &link, &wal, "MB")?;
    figures.compare(
        "switchover_p50",
        median(measured.switchovers),
        median(measured.failovers),
        "s",
    )?;
    let [ours, stock] = measured.commits.map(|commits| median(commits) * 1000.0);
    figures.compare("commit_without_loss_p50", ours, stock, "ms")
}
