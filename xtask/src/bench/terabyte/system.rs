//! TPC-B on data of ten times each machine's memory, on disks with a latency of 1 ms. One node is killed while it collects garbage.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use deployment::{Binaries, Certificates, NodeFlags, Settings, capture};

use crate::bench::comparison::lineup;
use crate::bench::figure::{Figures, Plot, quantile};
use crate::bench::io_bound::fill;
use crate::bench::kernel::{bytes_below, proc_number, require_free};
use crate::bench::machine::{Device, Machine, uncache};
use crate::bench::peers::{Conditions, Peer};
use crate::bench::psql::{latencies_ms, number, pgbench_command, psql};
use crate::bench::setup::{Bench, Rig};

const SLOW_DISK: &str = include_str!("slow_disk.c");
/// The size of pgbench's tables for each unit of its scale.
const MB_PER_SCALE: u32 = 16;
/// So high that only the latency counts.
const IOPS: u32 = 1_000_000;
const CLIENTS: u32 = 32;
const SLICE_SECONDS: u32 = 10;
const CURVES: [(&str, &str); 4] = [
    ("Ten times the memory: throughput", "transactions/s"),
    ("Ten times the memory: p99", "ms"),
    ("Ten times the memory: a node's disk space", "MB"),
    ("Ten times the memory: a node's memory", "MB"),
];
const BALANCED: &str =
    "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM pgbench_history)";

type Results = Vec<(&'static str, f64, &'static str)>;

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let data_mb = 10 * bench.options.system_mb;
    require_free(&bench.root, 11.0 * f64::from(data_mb) / 1000.0 + 6.0)?;
    let data = bench.template(|server| fill(server, data_mb / MB_PER_SCALE))?;
    let mut results = Vec::new();
    for peer in lineup(bench, &[]) {
        results.push(SlowRig::start(bench, peer, &data)?.endure(bench, peer, figures)?);
    }
    for (name, ours, unit) in &results[0] {
        let mut of_baseline = results.get(1).into_iter().flatten();
        let figure = format!("terabyte_system_{name}");
        match of_baseline.find(|(other, ..)| other == name) {
            Some((_, earlier, _)) => figures.compare(&figure, *ours, *earlier, unit)?,
            None => figures.report(&figure, *ours, unit)?,
        }
    }
    Ok(())
}

/// A deployment whose nodes have little memory and slow disks.
struct SlowRig {
    rig: Rig,
    binaries: Binaries,
    flags: NodeFlags,
    memory_mb: u32,
    machines: Vec<Machine>,
}

impl SlowRig {
    fn start(bench: &Bench<'_>, peer: Peer, data: &Rig) -> Result<SlowRig> {
        let memory_mb = bench.options.system_mb;
        let settings = Settings::default()
            .with("shared_buffers", format!("{}MB", memory_mb / 4))
            .with("max_connections", 100);
        let rig = peer.start_from(bench, Conditions::default(), Some(data), &settings)?;
        let mut flags = Certificates::make(&rig.layout.pki(), &bench.binaries, &bench.account)?.node_flags();
        flags.push(format!("--memory-bytes={}MB", memory_mb * 2 / 3));
        let mut slow = SlowRig {
            binaries: with_slow_disk(bench, &rig)?,
            rig,
            flags,
            memory_mb,
            machines: Vec::new(),
        };
        for node in 0..slow.rig.nodes.len() {
            slow.restart_node(bench, node)?;
        }
        let cache_size = format!("{}MB", memory_mb * 3 / 4);
        slow.rig.restart_with(&[("pg_quorum.cache_size", &cache_size)])?;
        rustix::fs::sync();
        uncache(&slow.rig.layout.root);
        Ok(slow)
    }

    fn restart_node(&mut self, bench: &Bench<'_>, node: usize) -> Result<()> {
        self.rig.kill_node(node)?;
        self.rig.processes[node] = self.rig.nodes[node].start(&self.binaries, &bench.account, &self.flags)?;
        let (pid, device) = (self.rig.processes[node].id(), Device::of(self.rig.root())?);
        self.machines
            .push(Machine::confine(pid, self.memory_mb, &device, IOPS)?);
        Ok(())
    }

    /// Returns the files of images that a node has.
    fn image_files(&self, node: usize) -> BTreeSet<PathBuf> {
        let (mut files, mut open) = (BTreeSet::new(), vec![self.rig.nodes[node].data()]);
        while let Some(path) = open.pop() {
            match fs::read_dir(&path) {
                Ok(entries) => open.extend(entries.flatten().map(|entry| entry.path())),
                Err(_) if path.parent().is_some_and(|folder| folder.ends_with("blobs")) => {
                    files.insert(path);
                }
                Err(_) => {}
            }
        }
        files
    }

    /// The first node is the one that is killed, and the second one is measured.
    fn endure(mut self, bench: &Bench<'_>, peer: Peer, figures: &mut Figures) -> Result<Results> {
        let (server, measured) = (self.rig.server.clone(), self.rig.processes[1].id());
        let written = || {
            let wal = number(&server, "SELECT pg_current_wal_lsn() - '0/0'")?;
            anyhow::Ok((proc_number(measured, "io", "write_bytes:")?, wal))
        };
        let (before, started) = (written()?, Instant::now());
        let mut curves = CURVES.map(|_| Vec::new());
        let (mut collecting, mut otherwise, mut killed_in_collection) = (Vec::new(), Vec::new(), None);
        let slices = bench.options.steady_minutes * 60 / SLICE_SECONDS;
        for index in 0..slices {
            let files = self.image_files(0);
            let mut command = pgbench_command(&server, CLIENTS, SLICE_SECONDS);
            let mut slice = latencies_ms(&server, &mut command, self.rig.root())?;
            let has_collected = !files.is_subset(&self.image_files(0));
            let values = [
                slice.len() as f64 / f64::from(SLICE_SECONDS),
                quantile(&mut slice, 99),
                // A file may vanish while it is counted.
                bytes_below(&self.rig.nodes[1].data()).or_else(|_| bytes_below(&self.rig.nodes[1].data()))?
                    / 1e6,
                proc_number(measured, "status", "VmRSS:")? / 1000.0,
            ];
            for (curve, value) in curves.iter_mut().zip(values) {
                curve.push((started.elapsed().as_secs_f64().round(), value));
            }
            if has_collected {
                &mut collecting
            } else {
                &mut otherwise
            }
            .extend(slice);
            if killed_in_collection.is_none() && (has_collected || index >= slices * 3 / 4) {
                self.restart_node(bench, 0)?;
                killed_in_collection = Some(has_collected);
            }
        }
        let (after, transactions) = (written()?, (collecting.len() + otherwise.len()) as f64);
        for ((title, y), points) in CURVES.into_iter().zip(&curves) {
            figures.curve(
                Plot {
                    title,
                    x: "seconds",
                    y,
                },
                peer.name(),
                points,
            )?;
        }
        self.check(transactions)?;
        let mut results = vec![
            (
                "throughput",
                transactions / f64::from(slices * SLICE_SECONDS),
                "tps",
            ),
            (
                "written_per_wal_byte",
                (after.0 - before.0) / (after.1 - before.1),
                "bytes",
            ),
            (
                "peak_memory",
                proc_number(measured, "status", "VmHWM:")? / 1000.0,
                "MB",
            ),
            (
                "kills_in_collection",
                f64::from(killed_in_collection == Some(true)),
                "kills",
            ),
        ];
        for (name, latencies) in [
            ("p99_in_collection", &mut collecting),
            ("p99_otherwise", &mut otherwise),
        ] {
            results.extend((!latencies.is_empty()).then(|| (name, quantile(latencies, 99), "ms")));
        }
        Ok(results)
    }

    /// Checks that all transactions are there, and that tables and indexes are whole.
    fn check(&self, transactions: f64) -> Result<()> {
        let server = &self.rig.server;
        let found = number(server, "SELECT count(*) FROM pgbench_history")?;
        ensure!(
            found >= transactions,
            "only {found} of {transactions} transactions are there"
        );
        ensure!(
            psql(server, BALANCED)? == "t",
            "the accounts do not match their history"
        );
        let mut amcheck = Command::new(server.binaries.postgres("pg_amcheck"));
        capture(amcheck.args(["--install-missing", "--heapallindexed", "--jobs=2", &server.uri()])).map(drop)
    }
}

/// Returns programs whose `quorumd` is that of the rig's nodes, with slow reads.
fn with_slow_disk(bench: &Bench<'_>, rig: &Rig) -> Result<Binaries> {
    let mut binaries = bench.binaries.clone();
    binaries.ours = rig.root().join("slow");
    bench.account.create_dir(&binaries.ours)?;
    let file = |name| binaries.ours.join(name);
    fs::write(file("slow_disk.c"), SLOW_DISK)?;
    let mut compile = Command::new("cc");
    compile.current_dir(&binaries.ours);
    capture(compile.args([
        "-Wall",
        "-Werror",
        "-shared",
        "-fPIC",
        "-o",
        "slow_disk.so",
        "slow_disk.c",
    ]))?;
    let real = fs::read_link(format!("/proc/{}/exe", rig.processes[0].id())).context("find quorumd")?;
    std::os::unix::fs::symlink(real, file("real"))?;
    let script = "#!/bin/sh\nLD_PRELOAD=\"${0%/*}/slow_disk.so\" exec \"${0%/*}/real\" \"$@\"\n";
    fs::write(binaries.quorumd(), script)?;
    fs::set_permissions(binaries.quorumd(), fs::Permissions::from_mode(0o755))?;
    Ok(binaries)
}
