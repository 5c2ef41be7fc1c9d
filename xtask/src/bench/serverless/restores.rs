//! The time without a writer in a restore and in a reset, against that after a kill of the writer.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use deployment::{Signal, kill};

use super::service::Service;
use super::starts::{COPIES_ON_DISK, MB_PER_SCALE};
use crate::bench::figure::Figures;
use crate::bench::kernel::{require_free, wait_until_quiet};
use crate::bench::setup::Bench;

const WRITE: &str = "UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = 1";

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let large_mb = bench.options.wake_mb;
    require_free(&bench.root, f64::from(large_mb) / 1e3 * COPIES_ON_DISK)?;
    let service = Service::start(bench)?;
    for (size, megabytes) in [("small", large_mb / 10), ("large", large_mb)] {
        let original =
            service.create_filled(size, megabytes.div_ceil(MB_PER_SCALE), "--sleep-after=never")?;
        service.wait_for_pages(&original)?;
        let name = format!("{size}-branch");
        let uri = service.uri_from(&["branch", size, &name])?;
        let (mut killed, mut restored, mut reset) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..bench.options.rounds {
            killed.push(longest_pause(&service, &uri, || kill_writer(&service, &name))?);
            let replace =
                |arguments: &[&str]| service.database(&[arguments, &[&name, "--keep=0", "--yes"]].concat());
            restored.push(longest_pause(&service, &uri, || {
                replace(&["restore", "--time=now"]).map(drop)
            })?);
            reset.push(longest_pause(&service, &uri, || replace(&["reset"]).map(drop))?);
        }
        figures.compare_rounds(&format!("restore_{size}_vs_kill"), &restored, &killed, "s")?;
        figures.compare_rounds(&format!("reset_{size}_vs_kill"), &reset, &killed, "s")?;
    }
    Ok(())
}

fn kill_writer(service: &Service, name: &str) -> Result<()> {
    let pid = service.database(&["show", name])?["computes"][0]["pid"].as_u64();
    kill(pid.context("there is no writer")?.try_into()?, Signal::KILL);
    Ok(())
}

/// Returns the longest time between two commits of a client that connects for each, from before `work` until a second after it.
pub(super) fn longest_pause(
    service: &Service,
    uri: &str,
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<f64> {
    service.query(uri, WRITE)?;
    wait_until_quiet()?;
    std::thread::scope(|scope| {
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        let working = scope.spawn(|| work().map(|()| std::thread::sleep(Duration::from_secs(1))));
        loop {
            let is_last = working.is_finished();
            match service.query(uri, WRITE) {
                Ok(_) => longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed()),
                Err(error) if is_last => return Err(error),
                Err(_) => {}
            }
            if is_last {
                return working.join().expect("no panic").map(|()| longest.as_secs_f64());
            }
        }
    })
}
