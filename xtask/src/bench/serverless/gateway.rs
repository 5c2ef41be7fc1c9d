//! pgbench's select-only through the gateway, and through PgBouncer alone: in session mode, or for a pooled URI in transaction mode.
//!
//! Both lead to the same compute, with TLS 1.3 on both of their sides.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use deployment::capture;

use super::service::Service;
use crate::bench::figure::Figures;
use crate::bench::psql::{measure, pgbench_command};
use crate::bench::setup::Bench;
use crate::setup::install_pgbouncer;

const CLIENTS: [u32; 2] = [1, 8];
/// The tables fit into shared buffers, so that the proxy's share of the work is large.
const SCALE: u32 = 1;
const CROWD: u32 = 5000;
const START_TIMEOUT: Duration = Duration::from_secs(20);

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    compare(bench, figures, false).map(drop)
}

/// Also connects [`CROWD`] clients at once to a database with the default policy. pgbench fails if one is refused.
pub fn pooled(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let (service, uri) = compare(bench, figures, true)?;
    let mut pgbench = Command::new("prlimit");
    let clients = if bench.options.quick { CROWD / 10 } else { CROWD };
    pgbench
        .args([format!("--nofile={}", 2 * CROWD)])
        .arg(service.supervisor.binaries.postgres("pgbench"))
        .args(["--no-vacuum", "--select-only", "--jobs=10", "--transactions=20"])
        .args([format!("--client={clients}"), uri]);
    let began = Instant::now();
    let printed = capture(&mut pgbench)?;
    ensure!(
        printed.contains(&format!("processed: {0}/{0}", 20 * clients)),
        "{printed}"
    );
    figures.report(
        &format!("pool_{clients}_clients_connect_and_run_20_queries"),
        began.elapsed().as_secs_f64(),
        "s",
    )
}

fn compare(bench: &Bench<'_>, figures: &mut Figures, is_pooled: bool) -> Result<(Service, String)> {
    let pgbouncer = install_pgbouncer()?;
    let version = capture(Command::new(&pgbouncer).arg("--version"))?;
    figures.fact("pgbouncer", version.lines().next().unwrap_or_default())?;
    let mut service = Service::start(bench)?;
    let ours = service.create_filled("shop", SCALE, "--sleep-after=never")?;
    service.database(&["set", "shop", "--direct"])?;
    let peer = start_pgbouncer(
        &mut service,
        &pgbouncer,
        &ours,
        if is_pooled { "transaction" } else { "session" },
    )?;
    let (kind, ours) = match is_pooled {
        true => ("pool", service.uri_from(&["uri", "shop", "--pooled"])?),
        false => ("gateway", ours),
    };
    let uris = [ours, peer];
    for uri in &uris {
        let version = service.query(
            uri,
            "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
        )?;
        ensure!(
            version == "TLSv1.3",
            "a proxy reaches the compute without TLS 1.3"
        );
        service.query(uri, "SELECT sum(abalance) FROM pgbench_accounts")?;
    }
    let options = bench.options;
    let rounds = if options.quick {
        1
    } else {
        2 * options.rounds as usize
    };
    for clients in CLIENTS {
        let mut tps = [Vec::new(), Vec::new()];
        for side in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
            let seconds = options.seconds.div_ceil(2);
            let mut pgbench = pgbench_command(&service.rig.server, clients, seconds);
            // Debian 12's PgBouncer has no prepared statements in transaction mode.
            pgbench.args(is_pooled.then_some("--protocol=extended"));
            let run = measure(pgbench.args(["--select-only", &uris[side]]), clients, seconds)?;
            tps[side].push(run.tps);
        }
        let name = format!("{kind}_select_only_{clients}_clients_vs_pgbouncer");
        figures.compare_rounds(&name, &tps[0], &tps[1], "tps")?;
    }
    let [ours, _] = uris;
    Ok((service, ours))
}

/// Starts PgBouncer for the writer that the URI leads to. Returns the URI through PgBouncer.
fn start_pgbouncer(service: &mut Service, program: &Path, uri: &str, mode: &str) -> Result<String> {
    let password = uri.split([':', '@']).nth(2).context("the URI has no password")?;
    let writer_port = service.query(uri, "SHOW port")?;
    let (root, port) = (service.rig.root().to_owned(), service.rig.server.port + 1);
    let settings = format!(
        "[databases]\n\
         app = host=127.0.0.1 port={writer_port}\n\
         [pgbouncer]\n\
         listen_addr = 127.0.0.1\n\
         listen_port = {port}\n\
         unix_socket_dir =\n\
         pool_mode = {mode}\n\
         auth_type = scram-sha-256\n\
         auth_file = users.txt\n\
         client_tls_sslmode = require\n\
         client_tls_protocols = tlsv1.3\n\
         client_tls_cert_file = pki/node.pem\n\
         client_tls_key_file = pki/node.key\n\
         server_tls_sslmode = require\n"
    );
    fs::write(root.join("pgbouncer.ini"), settings)?;
    fs::write(root.join("users.txt"), format!("\"app\" \"{password}\"\n"))?;
    // The servers' account may not reach the build directory.
    let copy = service.rig.layout.bin().join("pgbouncer");
    fs::copy(program, &copy)?;
    let mut command = service.supervisor.account.command(copy);
    command
        .current_dir(root)
        .arg("pgbouncer.ini")
        .stderr(Stdio::null());
    service
        .rig
        .processes
        .push(command.spawn().context("start PgBouncer")?);
    let uri = format!("postgresql://app:{password}@127.0.0.1:{port}/app?sslmode=require");
    let deadline = Instant::now() + START_TIMEOUT;
    while let Err(error) = service.query(&uri, "SELECT 1") {
        ensure!(Instant::now() < deadline, "PgBouncer does not answer: {error:#}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(uri)
}
