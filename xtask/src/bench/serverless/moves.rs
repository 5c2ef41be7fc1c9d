//! An import against `pg_dump | pg_restore` by hand, and the time without a writer in a major upgrade at two sizes.

use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use deployment::capture;
use types::PgMajor;

use super::restores::longest_pause;
use super::service::Service;
use super::starts::{COPIES_ON_DISK, MB_PER_SCALE};
use crate::bench::figure::Figures;
use crate::bench::kernel::{require_free, wait_until_quiet};
use crate::bench::setup::Bench;

/// Both ways begin without a database, and end with one that has statistics.
pub fn import(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let service = Service::start(bench)?;
    let (stock, programs) = (&service.rig.server, &service.supervisor.binaries);
    stock.start()?;
    let source = stock.database_uri("postgres");
    let scale = (bench.options.wake_mb / 10).div_ceil(MB_PER_SCALE).to_string();
    capture(Command::new(programs.postgres("pgbench")).args([
        "--initialize",
        "--quiet",
        "--scale",
        &scale,
        &source,
    ]))?;
    let seconds = |work: &dyn Fn() -> Result<()>| -> Result<f64> {
        wait_until_quiet()?;
        let began = Instant::now();
        work()?;
        let seconds = began.elapsed().as_secs_f64();
        service.database(&["delete", "moved", "--yes"])?;
        Ok(seconds)
    };
    let (mut imported, mut by_hand) = (Vec::new(), Vec::new());
    for _ in 0..bench.options.rounds {
        imported.push(seconds(&|| {
            service
                .database(&["import", "moved", "--from", &source])
                .map(drop)
        })?);
        by_hand.push(seconds(&|| {
            let uri = service.uri_from(&["create", "moved"])?;
            let mut pipe = Command::new("bash");
            pipe.args(["-o", "pipefail", "-c", r#""$0" -Fc -Z0 "$1" | "$2" -d "$3""#])
                .arg(programs.postgres("pg_dump"))
                .arg(&source)
                .arg(programs.postgres("pg_restore"))
                .arg(&uri);
            capture(&mut pipe)?;
            service.query(&uri, "ANALYZE").map(drop)
        })?);
    }
    figures.compare_rounds("import_vs_pipe", &imported, &by_hand, "s")
}

pub fn upgrade(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let (to, large_mb) = (PgMajor::V18, bench.options.wake_mb);
    ensure!(
        bench.binaries.major < to,
        "this benchmark needs a PostgreSQL before {to}"
    );
    require_free(&bench.root, f64::from(large_mb) / 1e3 * COPIES_ON_DISK)?;
    let newer = crate::setup::prepare_postgres(to)?;
    let service = Service::start(bench)?;
    service.supervisor.process().stop(deployment::Signal::KILL);
    service
        .supervisor
        .start(&[format!("--postgres={}", newer.postgres.display())])?;
    let pause = |name: &str, megabytes: u32| {
        let uri = service.create_filled(name, megabytes.div_ceil(MB_PER_SCALE), "--sleep-after=never")?;
        service.wait_for_pages(&uri)?;
        let command = ["upgrade", name, "--to", &to.to_string(), "--keep=0", "--yes"];
        longest_pause(&service, &uri, || service.database(&command).map(drop))
    };
    let small = pause("small", large_mb / 10)?;
    figures.compare("upgrade_large_vs_small", pause("large", large_mb)?, small, "s")
}
