//! The machine and the configuration, without which a figure cannot be repeated.

use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Instant;

use anyhow::Result;
use deployment::{capture, is_profile_guided};

use super::comparison::lineup;
use super::figure::{Figures, median};
use super::peers::{self, Peer};
use super::setup::{Bench, tuning};

const SYNCS: usize = 200;

pub fn report(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let options = bench.options;
    let cores = std::thread::available_parallelism()?;
    for (fact, text) in [
        (
            "date",
            capture(Command::new("date").args(["--utc", "--iso-8601=minutes"]))?,
        ),
        (
            "processor",
            format!(
                "{cores} cores of {}, shared by clients, servers and copies",
                field("cpuinfo", "model name")?
            ),
        ),
        ("memory", field("meminfo", "MemTotal")?),
        ("kernel", capture(Command::new("uname").arg("-srm"))?),
        (
            "disk",
            format!("writing and syncing 8 kB takes {:.2} ms", sync_ms(bench)?),
        ),
        (
            "server",
            capture(Command::new(bench.binaries.postgres("postgres")).arg("--version"))?,
        ),
        (
            "build",
            if is_profile_guided() {
                "profile-guided"
            } else {
                "release"
            }
            .to_owned(),
        ),
        (
            "settings",
            tuning()
                .and(&peers::settings())
                .to_conf()
                .trim()
                .replace('\n', ", "),
        ),
        (
            "runs",
            format!(
                "{} rounds of {} s, which comparisons of throughput divide into shorter ones; scale {}, prepared statements over TCP",
                options.rounds, options.seconds, options.scale
            ),
        ),
    ] {
        figures.fact(fact, text.trim())?;
    }
    for peer in lineup(bench, &[Peer::Stock, Peer::Receivers, Peer::Standbys]) {
        figures.fact(peer.name(), peer.description())?;
    }
    Ok(())
}

fn field(file: &str, name: &str) -> Result<String> {
    let text = std::fs::read_to_string(format!("/proc/{file}"))?;
    let value = text
        .lines()
        .find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1));
    Ok(value.unwrap_or("unknown").trim().to_owned())
}

fn sync_ms(bench: &Bench<'_>) -> Result<f64> {
    let file = tempfile::tempfile_in(&bench.root)?;
    let sync = |_| {
        let started = Instant::now();
        file.write_all_at(&[1; 8192], 0)?;
        file.sync_data()?;
        Ok(started.elapsed().as_secs_f64() * 1000.0)
    };
    Ok(median((0..SYNCS).map(sync).collect::<Result<_>>()?))
}
