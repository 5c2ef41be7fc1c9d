//! The time to the first answer after a wake, a `create` and a `branch`.
//!
//! Our side includes the gateway, TLS and SCRAM. The stock server has default settings and trusts its client.

use std::fs;
use std::time::Instant;

use anyhow::Result;
use deployment::{Binaries, Settings, ShutdownMode};

use super::service::{SLEEP_SOON, Service};
use crate::bench::figure::Figures;
use crate::bench::kernel::{require_free, wait_until_quiet};
use crate::bench::psql::fill;
use crate::bench::setup::Bench;
use crate::bench::start::seconds_to_answer;

const LOOKUP: &str = "SELECT abalance FROM pgbench_accounts WHERE aid = 1";
/// The size of pgbench's tables at scale 1.
pub(super) const MB_PER_SCALE: u32 = 15;
/// The pages and the log on six nodes, and in the compute's directory.
pub(super) const COPIES_ON_DISK: f64 = 14.0;

fn small_scale(bench: &Bench<'_>) -> u32 {
    if bench.options.quick { 1 } else { 7 }
}

fn rounds(bench: &Bench<'_>) -> u32 {
    if bench.options.quick {
        1
    } else {
        2 * bench.options.rounds
    }
}

/// Wakes two databases whose segments are closed. A clean start of a stock server does not depend on its size, so one
/// server is the peer of both.
pub fn wake(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    require_free(
        &bench.root,
        f64::from(bench.options.wake_mb) / 1e3 * COPIES_ON_DISK,
    )?;
    let service = Service::start_of(bench, &Binaries::of(bench.binaries.major), "serverless", 0..=25)?;
    let earlier = bench.release.as_ref().map(|release| {
        let service = Service::start_of(bench, release, "serverless-baseline", 26..=50)?;
        let uri = service.create_filled("small", small_scale(bench), SLEEP_SOON)?;
        service.wait_for_pages(&uri).map(|()| (service, uri))
    });
    let (earlier, mut of_earlier) = (earlier.transpose()?, Vec::new());
    let stock = &service.rig.server;
    stock.start()?;
    fill(stock, small_scale(bench))?;
    stock.stop(ShutdownMode::Fast)?;
    let mut databases = Vec::new();
    for (name, scale) in [
        ("small", small_scale(bench)),
        ("large", bench.options.wake_mb.div_ceil(MB_PER_SCALE)),
    ] {
        let uri = service.create_filled(name, scale, SLEEP_SOON)?;
        service.wait_for_pages(&uri)?;
        let megabytes = service.query(&uri, "SELECT pg_database_size(current_database()) / 1e6")?;
        figures.report(&format!("wake_{name}_size"), megabytes.parse()?, "MB")?;
        databases.push((uri, Vec::new()));
    }
    let mut peer = Vec::new();
    for round in 0..rounds(bench) as usize {
        service.wait_until_idle()?;
        wait_until_quiet()?;
        peer.push(seconds_to_answer(stock, LOOKUP)?);
        stock.stop(ShutdownMode::Fast)?;
        for turn in 0..2 {
            let (uri, seconds) = &mut databases[(round + turn) % 2];
            seconds.push(seconds_of(|| service.query(uri, LOOKUP))?);
        }
        if let Some((service, uri)) = &earlier {
            service.wait_until_idle()?;
            of_earlier.push(seconds_of(|| service.query(uri, LOOKUP))?);
        }
    }
    let (small, large) = (&databases[0].1, &databases[1].1);
    if earlier.is_some() {
        figures.compare_rounds("wake_small_vs_baseline", small, &of_earlier, "s")?;
    }
    figures.compare_rounds("wake_small_vs_stock_start", small, &peer, "s")?;
    figures.compare_rounds("wake_large_vs_stock_start", large, &peer, "s")?;
    figures.compare_rounds("wake_large_vs_small", large, small, "s")
}

/// Creates empty databases, and branches of one that is awake.
pub fn create(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let service = Service::start(bench)?;
    let stock = &service.rig.server;
    service.create_filled("original", small_scale(bench), "--sleep-after=never")?;
    let (mut peer, mut created, mut branched) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds(bench) {
        // On some file systems, a removal would slow the creation of files.
        fs::rename(&stock.pgdata, stock.pgdata.with_extension(round.to_string()))?;
        peer.push(seconds_of(|| {
            stock.initdb(&[])?;
            stock.configure(&Settings::local(stock.port, &service.rig.layout.sockets()))?;
            seconds_to_answer(stock, "SELECT 1")
        })?);
        stock.stop(ShutdownMode::Fast)?;
        for (command, query, seconds) in [
            (&["create"][..], "SELECT 1", &mut created),
            (&["branch", "original"], LOOKUP, &mut branched),
        ] {
            let name = format!("{}-{round}", command[0]);
            let arguments = [command, &[&name]].concat();
            seconds.push(seconds_of(|| {
                service.query(&service.uri_from(&arguments)?, query)
            })?);
            service.database(&["stop", &name])?;
        }
    }
    figures.compare_rounds("create_vs_initdb_and_start", &created, &peer, "s")?;
    figures.compare_rounds("branch_vs_initdb_and_start", &branched, &peer, "s")
}

fn seconds_of<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    wait_until_quiet()?;
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64())
}
