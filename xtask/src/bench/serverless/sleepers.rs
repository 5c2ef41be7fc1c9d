//! The processes and the memory of sleeping databases: branches that have each run and committed.
//!
//! The memory is the growth since a single database slept. It leaves out the kernel's page cache, which is given back on demand.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use deployment::Daemon;

use super::service::{SLEEP_SOON, Service};
use crate::bench::figure::Figures;
use crate::bench::kernel::proc_number;
use crate::bench::setup::Bench;

/// A node's allocator returns free pages within this time.
const ALLOCATOR_DECAY: Duration = Duration::from_secs(11);
const PARTS: [&str; 4] = ["supervisor", "gateway", "six_nodes", "shared"];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let service = Service::start(bench)?;
    let measure = || {
        service.wait_until_idle()?;
        if !bench.options.quick {
            std::thread::sleep(ALLOCATOR_DECAY);
        }
        memory_kb(&service)
    };
    service.query(
        &service.uri_from(&["create", "original", SLEEP_SOON])?,
        "SELECT 1",
    )?;
    let before = measure()?;
    for number in 0..bench.options.sleepers {
        let uri = service.uri_from(&["branch", "original", &format!("sleeper-{number}")])?;
        service.query(&uri, "CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")?;
    }
    let after = measure()?;
    let count = f64::from(bench.options.sleepers);
    figures.report("sleepers", count, "databases")?;
    let processes = service.supervisor.compute_processes().len();
    figures.report("sleepers_compute_processes", processes as f64, "processes")?;
    let each: [f64; 4] = std::array::from_fn(|part| (after[part] - before[part]) / 1024.0 / count);
    for (part, megabytes) in PARTS.iter().zip(each) {
        figures.report(&format!("sleepers_memory_each_{part}"), megabytes, "MB")?;
    }
    figures.report("sleepers_memory_each", each.iter().sum(), "MB")
}

/// Returns the memory of the [`PARTS`].
fn memory_kb(service: &Service) -> Result<[f64; 4]> {
    let of_process = |pid| proc_number(pid, "status", "RssAnon:");
    let of_daemon = |daemon: Daemon| {
        of_process(
            daemon
                .running_pid()
                .with_context(|| format!("{} has ended", daemon.program))?,
        )
    };
    let nodes = service.rig.processes.iter().map(|node| of_process(node.id()));
    let mut find = Command::new("find");
    find.args([
        "/dev/shm",
        "-maxdepth",
        "1",
        "-uid",
        &format!("+{}", deployment::FIRST_DATABASE_USER - 1),
    ]);
    // The exit status is ignored, because other users' files may disappear meanwhile.
    let sizes = String::from_utf8(find.args(["-printf", "%k\n"]).output()?.stdout)?;
    Ok([
        of_daemon(service.supervisor.process())?,
        of_daemon(service.supervisor.gateway())?,
        nodes.sum::<Result<f64>>()?,
        sizes.lines().map(str::parse::<f64>).sum::<Result<f64, _>>()?,
    ])
}
