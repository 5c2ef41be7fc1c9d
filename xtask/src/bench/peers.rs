//! The deployments that are compared, which differ only in how a commit becomes durable.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use deployment::{Binaries, Certificates, Server, Settings, capture, six_nodes, start_embedded};

use super::delay::{Sender, delayed_port};
use super::psql::{number, psql};
use super::setup::{Bench, Rig, copy_tree};

const COPIES: u16 = 6;
/// The round trip between zones.
pub const ZONE_DELAY: Duration = Duration::from_millis(1);
/// Each peer has a port for its server, followed by one for each copy. They come after the ports of other benchmarks.
pub const FIRST_PORT: u16 = 16;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Peer {
    #[value(skip)]
    Quorum,
    Stock,
    Receivers,
    Standbys,
    #[value(skip)]
    Baseline,
    #[value(skip)]
    Distant,
}

/// The surroundings, which are the same for all peers of a comparison.
#[derive(Clone, Copy, Default)]
pub struct Conditions {
    pub is_on_tmpfs: bool,
    /// Added to each round trip between the server and a copy.
    pub delay: Duration,
    pub has_one_node_process: bool,
    /// Whether a stock server has two copies and waits for one, instead of four of six.
    pub has_two_copies: bool,
}

impl Peer {
    pub fn name(self) -> &'static str {
        match self {
            Peer::Quorum => "pg_quorum",
            Peer::Stock => "stock",
            Peer::Receivers => "receivers",
            Peer::Standbys => "standbys",
            Peer::Baseline => "baseline",
            Peer::Distant => "distant",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Peer::Quorum => "six quorumd processes with default settings, mutual TLS and a token",
            Peer::Stock => "one stock server with fsync = on",
            Peer::Receivers => {
                "stock, with six pg_receivewal --synchronous, synchronous_standby_names = 'ANY 4 (*)', no TLS"
            }
            Peer::Standbys => {
                "stock, with six hot standbys of the same settings, synchronous_standby_names = 'ANY 4 (*)', no TLS"
            }
            Peer::Baseline => "as pg_quorum, with the earlier build that --baseline names",
            Peer::Distant => "as pg_quorum, with 1 ms more for each round trip to the nodes",
        }
    }

    /// Starts the peer with an empty database.
    pub fn start(self, bench: &Bench<'_>, conditions: Conditions) -> Result<Rig> {
        self.start_from(bench, conditions, None, &Settings::default())
    }

    /// Starts the peer with further settings, and with the data of a stopped stock server if there is one.
    pub fn start_from(
        self,
        bench: &Bench<'_>,
        conditions: Conditions,
        data: Option<&Rig>,
        more: &Settings,
    ) -> Result<Rig> {
        let root = match conditions.is_on_tmpfs {
            true => bench.options.tmpfs.join(format!(
                "pg_quorum-bench-{}-{}",
                bench.options.port_base,
                self.name()
            )),
            false => bench.root.join(self.name()),
        };
        let mut rig = bench.rig(
            &root,
            bench.options.port_base + FIRST_PORT + self as u16 * (1 + COPIES),
        )?;
        if let Some(data) = data {
            std::fs::remove_dir_all(&rig.server.pgdata)?;
            copy_tree(&rig.server, &data.server.pgdata, &rig.server.pgdata)?;
        }
        rig.server
            .configure(&Bench::common_settings(&rig).and(&settings()).and(more))?;
        match self {
            Peer::Quorum => start_quorum(&mut rig, &bench.binaries, conditions)?,
            Peer::Baseline => {
                let binaries = install_baseline(bench, &rig)?;
                start_quorum(&mut rig, &binaries, conditions)?;
            }
            Peer::Distant => start_quorum(
                &mut rig,
                &bench.binaries,
                Conditions {
                    delay: ZONE_DELAY,
                    ..conditions
                },
            )?,
            Peer::Stock => rig.server.start()?,
            Peer::Receivers => start_replicated(&mut rig, conditions, start_receiver)?,
            Peer::Standbys => start_replicated(&mut rig, conditions, start_standby)?,
        }
        Ok(rig)
    }
}

/// Returns the settings that all peers have besides those of all benchmarks.
pub fn settings() -> Settings {
    Settings::default().with("max_connections", 520)
}

fn install_baseline(bench: &Bench<'_>, rig: &Rig) -> Result<Binaries> {
    let mut built = bench.binaries.clone();
    built.ours = bench.baseline.clone().context("no --baseline")?;
    let binaries = built.copy_to(&bench.root.join("baseline-bin"), &bench.account)?;
    let library = match &bench.release {
        Some(release) => release.postgres.with_file_name("lib").join("pg_quorum.so"),
        None => built.ours.join("libpg_quorum.so"),
    };
    std::fs::copy(&library, binaries.ours.join("pg_quorum.so"))
        .with_context(|| format!("copy {}", library.display()))?;
    let path = format!("{}:$libdir", binaries.ours.display());
    rig.server
        .configure(&Settings::default().with("dynamic_library_path", path))?;
    Ok(binaries)
}

fn start_quorum(rig: &mut Rig, binaries: &Binaries, conditions: Conditions) -> Result<()> {
    let account = &rig.server.account;
    let certificates = Certificates::make(&rig.layout.pki(), binaries, account)?;
    let flags = certificates.node_flags();
    rig.nodes = six_nodes(&rig.layout, rig.server.port + 1);
    if conditions.has_one_node_process {
        rig.processes.push(start_embedded(
            &rig.layout,
            &rig.nodes,
            binaries,
            account,
            &flags,
        )?);
    } else {
        for node in &rig.nodes {
            rig.processes.push(node.start(binaries, account, &flags)?);
        }
    }
    let address = |port| {
        Ok(format!(
            "127.0.0.1:{}",
            delayed_port(port, conditions.delay, Sender::Client)?
        ))
    };
    let addresses = rig
        .nodes
        .iter()
        .map(|node| address(node.port))
        .collect::<Result<Vec<_>>>()?;
    rig.server
        .configure(&certificates.settings().with_quorum(&addresses))?;
    rig.server.start()
}

fn start_replicated(
    rig: &mut Rig,
    conditions: Conditions,
    start_copy: fn(&mut Rig, u16, &str) -> Result<()>,
) -> Result<()> {
    let (copies, quorum) = match conditions.has_two_copies {
        true => (2, "ANY 1 (*)"),
        false => (COPIES, "ANY 4 (*)"),
    };
    rig.server
        .configure(&Settings::default().with("synchronous_standby_names", quorum))?;
    rig.server.start()?;
    let port = delayed_port(rig.server.port, conditions.delay, Sender::Server)?;
    for copy in 1..=copies {
        psql(
            &rig.server,
            &format!("SELECT pg_create_physical_replication_slot('copy{copy}')"),
        )?;
        start_copy(rig, copy, &format!("host=127.0.0.1 port={port} user=postgres"))?;
    }
    let streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
    let deadline = Instant::now() + Duration::from_secs(60);
    while number(&rig.server, streaming)? < f64::from(copies) {
        ensure!(Instant::now() < deadline, "the copies are not streaming");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn start_receiver(rig: &mut Rig, copy: u16, conninfo: &str) -> Result<()> {
    let Server {
        account, binaries, ..
    } = &rig.server;
    let name = format!("copy{copy}");
    let directory = rig.root().join(&name);
    account.create_dir(&directory)?;
    let mut command = account.command(binaries.postgres("pg_receivewal"));
    command
        .args([
            "--synchronous",
            "--slot",
            &name,
            "--dbname",
            conninfo,
            "--directory",
        ])
        .arg(&directory);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    rig.processes
        .push(command.spawn().context("start pg_receivewal")?);
    Ok(())
}

fn start_standby(rig: &mut Rig, copy: u16, conninfo: &str) -> Result<()> {
    let name = format!("copy{copy}");
    let standby = Server {
        pgdata: rig.layout.compute(&name),
        log: rig.layout.compute_log(&name),
        port: rig.server.port + copy,
        ..rig.server.clone()
    };
    let mut command = standby
        .account
        .command(standby.binaries.postgres("pg_basebackup"));
    command.args([
        "--write-recovery-conf",
        "--checkpoint=fast",
        "--no-sync",
        "--slot",
        &name,
        "--dbname",
        conninfo,
    ]);
    capture(command.arg("-D").arg(&standby.pgdata))?;
    standby.configure(&Settings::default().with("port", standby.port))?;
    rig.standbys.push(standby.clone());
    standby.start()
}
