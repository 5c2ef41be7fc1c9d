//! The archive, in a folder on the nodes' disk: its cost for commits, the bytes that it takes, and its lag.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use deployment::{NodeProcess, ShutdownMode, capture};
use serde_json::Value;

use super::figure::Figures;
use super::kernel::{proc_number, wait_until_quiet};
use super::psql::{pgbench, pgbench_command, psql};
use super::setup::{Bench, Rig};

const CLIENTS: u32 = 8;
/// How many ports a rig takes.
const PORTS: u16 = 16;
/// The default of `archive_delay`.
const DELAY_SECONDS: f64 = 30.0;
const KEPT_LOG_MB: u32 = 256;
/// How long idle nodes take to turn their log into pages, and to trim it.
const SETTLE: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(250);

/// A rig whose nodes are restarted with different settings for the archive.
pub struct ArchivedRig<'a> {
    pub bench: &'a Bench<'a>,
    pub rig: Rig,
}

impl ArchivedRig<'_> {
    pub fn folder(&self) -> PathBuf {
        self.rig.root().join("archive")
    }

    fn metrics_ports(&self) -> std::ops::Range<u16> {
        self.bench.options.port_base + 4..self.bench.options.port_base + 10
    }

    pub fn restart(&mut self, flags: &[String]) -> Result<()> {
        self.rig.server.stop(ShutdownMode::Fast)?;
        self.rig.nodes.iter().for_each(NodeProcess::stop);
        for mut process in self.rig.processes.drain(..) {
            process.wait()?;
        }
        for (node, port) in self.rig.nodes.iter().zip(self.metrics_ports()) {
            let flags = [flags, &[format!("--metrics=127.0.0.1:{port}")]].concat();
            self.rig
                .processes
                .push(node.start(&self.bench.binaries, &self.bench.account, &flags)?);
        }
        self.rig.server.start()
    }

    /// Restarts with a new archive, and waits for its first snapshot. Returns its folder.
    pub fn start_archive(&mut self, name: &str, flags: &[String]) -> Result<PathBuf> {
        let folder = self.folder().join(name);
        self.bench.account.create_dir(&folder)?;
        self.restart(&[flags, &[format!("--archive={}", folder.display())]].concat())?;
        self.wait_until_archived()?;
        Ok(folder)
    }

    /// Returns the status of the archive.
    pub fn wait_until_archived(&self) -> Result<Value> {
        psql(&self.rig.server, "SELECT pg_switch_wal()")?;
        self.quorumctl(&["archive", "status", "--wait=3600"])
    }

    pub fn quorumctl(&self, arguments: &[&str]) -> Result<Value> {
        let nodes: Vec<String> = self.rig.nodes.iter().map(NodeProcess::address).collect();
        let mut command = self.bench.account.command(self.bench.binaries.quorumctl());
        command
            .env("XDG_CONFIG_HOME", self.rig.root().join("run"))
            .stderr(std::process::Stdio::inherit());
        command
            .args(["--json", "--nodes", &nodes.join(",")])
            .args(arguments);
        // The exit status also stands for a gap, which a long outage leaves.
        let output = command.output()?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("quorumctl {} failed ({})", arguments.join(" "), output.status))
    }

    /// Combines a metric of all nodes.
    fn metric(&self, name: &str, combine: fn(f64, f64) -> f64) -> Result<f64> {
        let mut text = String::new();
        for port in self.metrics_ports() {
            let mut stream = TcpStream::connect(("127.0.0.1", port))?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut text)?;
        }
        let prefix = format!("pg_quorum_{name}{{");
        let values = text
            .lines()
            .filter_map(|line| line.strip_prefix(&prefix)?.rsplit(' ').next()?.parse().ok());
        values
            .reduce(combine)
            .with_context(|| format!("no node has the metric {name}"))
    }

    /// Returns the resident memory of all nodes.
    fn memory_mb(&self) -> Result<f64> {
        let of = |node: &std::process::Child| Ok(proc_number(node.id(), "status", "VmRSS:")? / 1000.0);
        self.rig.processes.iter().map(of).sum()
    }

    fn total(&self, name: &str) -> Result<f64> {
        self.metric(name, |one, other| one + other)
    }
}

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    with_pair(bench, |on, off| {
        // With the default delay, a short run would end before the first upload.
        on.start_archive("commits", &["--archive-delay=1".to_owned()])?;
        off.restart(&[])?;
        compare_commits("archive_commits", [on, off], figures)?;
        off.rig.server.stop(ShutdownMode::Fast)?;
        std::thread::sleep(SETTLE);
        day(on, figures)
    })
}

/// Calls `work` with two equal rigs, which have no archive yet.
fn with_pair(
    bench: &Bench<'_>,
    work: impl for<'a> FnOnce(&mut ArchivedRig<'a>, &mut ArchivedRig<'a>) -> Result<()>,
) -> Result<()> {
    let mut options = bench.options.clone();
    options.port_base += PORTS;
    let second = Bench {
        options: &options,
        root: bench.root.join("second"),
        ..bench.clone()
    };
    let [on, off] = [bench, &second].map(|bench| bench.quorum().map(|rig| ArchivedRig { bench, rig }));
    work(&mut on?, &mut off?)
}

/// Reports the throughput of the first rig against that of the second.
fn compare_commits(name: &str, rigs: [&ArchivedRig<'_>; 2], figures: &mut Figures) -> Result<()> {
    let options = rigs[0].bench.options;
    let mut tps: [Vec<f64>; 2] = Default::default();
    // The first round warms up.
    for _ in 0..=options.rounds {
        for (archived, tps) in rigs.iter().zip(&mut tps) {
            wait_until_quiet()?;
            tps.push(pgbench(&archived.rig.server, CLIENTS, options.seconds)?.tps);
            // The last upload of a turn must not fall into the next one.
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    figures.compare_rounds(name, &tps[0][1..], &tps[1][1..], "tps")
}

/// Runs a shortened day with one snapshot, and then leaves the server idle.
fn day(archived: &mut ArchivedRig<'_>, figures: &mut Figures) -> Result<()> {
    let seconds = archived.bench.options.day_seconds;
    archived.start_archive("day", &[format!("--archive-snapshot-seconds={seconds}")])?;
    let archived = &*archived;
    let snapshot = || anyhow::Ok(archived.quorumctl(&["archive", "status"])?["snapshot_lsn"].as_u64());
    let (sent, begin, first) = (
        archived.total("archive_sent_bytes_total")?,
        archived.metric("vdl_lsn", f64::max)?,
        snapshot()?,
    );
    figures.compare(
        "archive_longest_lag",
        longest_lag(archived, seconds)?,
        DELAY_SECONDS,
        "s",
    )?;
    let wal = archived.metric("vdl_lsn", f64::max)? - begin;
    archived.wait_until_archived()?;
    while snapshot()? == first {
        std::thread::sleep(POLL);
    }
    figures.compare(
        "archive_bytes_sent",
        archived.total("archive_sent_bytes_total")? - sent,
        wal,
        "bytes, against WAL",
    )?;
    archived.rig.server.stop(ShutdownMode::Fast)?;
    archived.quorumctl(&["archive", "status", "--wait=3600"])?;
    std::thread::sleep(SETTLE);
    let requests = archived.total("archive_requests_total")?;
    std::thread::sleep(2 * SETTLE);
    figures.report(
        "archive_idle_requests",
        archived.total("archive_requests_total")? - requests,
        "requests",
    )
}

/// Runs pgbench, and returns the highest age of durable WAL that was not archived.
fn longest_lag(archived: &ArchivedRig<'_>, seconds: u32) -> Result<f64> {
    std::thread::scope(|scope| {
        let load = scope.spawn(|| pgbench(&archived.rig.server, CLIENTS, seconds));
        let (mut waiting, mut longest) = (Vec::<(Instant, f64)>::new(), 0.0_f64);
        while !load.is_finished() || !waiting.is_empty() {
            if !load.is_finished() {
                waiting.push((Instant::now(), archived.metric("vdl_lsn", f64::max)?));
            }
            std::thread::sleep(POLL);
            let end = archived.metric("archived_lsn", f64::max)?;
            longest = longest.max(
                waiting
                    .first()
                    .map_or(0.0, |(since, _)| since.elapsed().as_secs_f64()),
            );
            waiting.retain(|(_, lsn)| *lsn > end);
        }
        load.join()
            .map_err(|_| anyhow!("the load has panicked"))?
            .map(|_| longest)
    })
}

/// Takes the store away, writes twice the log that the nodes may keep for it, and goes on with a light load. At the end of the
/// outage, compares commits with those of a rig that has done the same without an archive.
pub fn outage(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let flags = [
        format!("--kept-log={KEPT_LOG_MB}000000"),
        "--log-retention-bytes=0".to_owned(),
    ];
    let filler = format!(
        "SELECT count(pg_logical_emit_message(true, '', repeat('x', 100000))) FROM generate_series(1, 20 * {KEPT_LOG_MB})"
    );
    with_pair(bench, |on, off| {
        let folder = on.start_archive("outage", &flags)?;
        off.restart(&flags)?;
        let away = folder.with_extension("away");
        std::fs::rename(&folder, &away)?;
        let end = Instant::now() + Duration::from_secs(bench.options.outage_seconds.into());
        let servers = [&on.rig.server, &off.rig.server];
        for server in servers {
            psql(server, &filler)?;
        }
        while Instant::now() < end {
            for server in servers {
                capture(pgbench_command(server, 1, 5).args(["--rate=20", &server.uri()]))?;
            }
        }
        compare_commits("archive_commits_in_outage", [on, off], figures)?;
        figures.compare(
            "archive_memory_in_outage",
            on.memory_mb()?,
            off.memory_mb()?,
            "MB",
        )?;
        std::thread::sleep(2 * SETTLE);
        figures.compare(
            "archive_log_in_outage",
            on.metric("log_size_bytes", f64::max)? / 1e6,
            KEPT_LOG_MB.into(),
            "MB, against kept_log",
        )?;
        std::fs::rename(&away, &folder)?;
        let back = Instant::now();
        on.wait_until_archived()?;
        figures.report("archive_catching_up", back.elapsed().as_secs_f64(), "s")
    })
}
