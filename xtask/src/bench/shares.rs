//! A volume with two shares against one without: the disk space and the CPU time for pages, TPC-B and cold reads. Then the commits
//! beside an online split, against the same commits alone, and the link's CPU time with twelve holders against six.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result};
use deployment::{NodeFlags, NodeProcess, Settings, capture, descendants, six_nodes};

use super::comparison::keep_awake;
use super::figure::{Figures, quantile};
use super::heal::commits_of_a_second;
use super::kernel::{CpuSeconds, require_free, wait_until_quiet};
use super::positions::wait_until_applied;
use super::psql::{fill, number, pgbench, psql, seconds_of, select_only};
use super::rewrite::settled_megabytes;
use super::setup::{Bench, Rig};
use crate::report;

const CLIENTS: u32 = 8;
/// Each round loads this many tables. With only a few, one share might get most of the stripes.
const TABLES: u32 = 32;
/// A row in its page: tuple header, number, 96 digits, padding and line pointer.
const ROW_BYTES: u32 = 132;
/// Peak disk space for each byte of the tables: two servers, and the log and pages of their nodes.
const DISK_SHARE: f64 = 32.0;
/// The beginnings of the names of the threads that index the log, redo it, and write the page store.
const PAGE_THREADS: [&str; 5] = ["indexing", "coalescing", "redo helper", "merging", "reclaiming"];

pub fn run(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let options = bench.options;
    require_free(&bench.root, 2.0 + DISK_SHARE * f64::from(options.shares_mb) / 1e3)?;
    let mut rigs = [start(bench, 2)?, start(bench, 1)?];

    let rows = (options.shares_mb / options.rounds * (1_000_000 / TABLES) / ROW_BYTES).max(1);
    let [two, one] = in_turns(&rigs, options.rounds, |rig, round| load(rig, round, rows))?;
    figures.compare_rounds("shares_page_cpu", &two, &one, "CPU s, six nodes")?;
    let [two, one] = [stores_mb(&rigs[0])?, stores_mb(&rigs[1])?];
    figures.compare(
        "shares_page_disk",
        two.iter().sum(),
        one.iter().sum(),
        "MB, six nodes",
    )?;
    let fullest = |stores: Vec<f64>| stores.into_iter().fold(0.0, f64::max);
    figures.compare(
        "shares_page_disk_of_fullest_node",
        fullest(two),
        fullest(one),
        "MB",
    )?;

    let [two, one] = in_turns(&rigs, 2 * options.rounds, |rig, _| cold_scan(rig))?;
    figures.compare_rounds("shares_cold_scan", &two, &one, "MB/s")?;
    let [two, one] = in_turns(&rigs, 2 * options.rounds, |rig, _| {
        forget_pages(rig)?;
        Ok(select_only(&rig.server, CLIENTS, 1)?.tps)
    })?;
    figures.compare_rounds("shares_cold_lookups", &two, &one, "tps")?;

    for rig in &mut rigs {
        psql(
            &rig.server,
            "SELECT quorum.prewarm('pgbench_accounts'), quorum.prewarm('pgbench_accounts_pkey')",
        )?;
        keep_awake(rig)?;
    }
    let [two, one] = in_turns(&rigs, options.rounds * options.seconds, |rig, _| {
        Ok(pgbench(&rig.server, CLIENTS, 1)?.tps)
    })?;
    figures.compare_rounds("shares_tpcb", &two, &one, "tps")?;

    let [mut two, one] = rigs;
    split(bench, &one, 2, figures)?;
    drop(one);
    let port = two.nodes[0].port + two.nodes.len() as u16;
    let further = six_nodes(&two.layout, port).into_iter().map(|node| {
        let name = format!("{}-new", node.name);
        let directory = two.layout.node(&name);
        NodeProcess {
            name,
            directory,
            ..node
        }
    });
    let further = further.collect();
    add_nodes(&mut two, further)?;
    let six = link_cpu(&two, options.rounds)?;
    split(bench, &two, 4, figures)?;
    let twelve = link_cpu(&two, options.rounds)?;
    figures.compare_rounds("shares_link_cpu_of_twelve_holders", &twelve, &six, "ms for a MB")
}

/// Returns the CPU time that the server's link takes for a MB of WAL, in each round.
fn link_cpu(rig: &Rig, rounds: u32) -> Result<Vec<f64>> {
    const MEGABYTES: u32 = 100;
    let is_link = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|title| title.contains("pg_quorum link"))
    };
    let workers = descendants(rig.server.postmaster().context("the server does not run")?);
    let link = workers.into_iter().find(is_link).context("no link worker")?;
    let write = format!(
        "SELECT count(pg_logical_emit_message(true, '', repeat('x', 10000))) FROM generate_series(1, 100 * {MEGABYTES})"
    );
    let round = |_| {
        wait_until_quiet()?;
        let before = CpuSeconds::of_process(link)?.total();
        psql(&rig.server, &write)?;
        wait_until_quiet()?;
        Ok((CpuSeconds::of_process(link)?.total() - before) * 1e3 / f64::from(MEGABYTES))
    };
    (0..rounds).map(round).collect()
}

/// Starts a server on six nodes of its own, with pgbench's tables as pages.
fn start(bench: &Bench<'_>, shares: u16) -> Result<Rig> {
    let port = bench.options.port_base + 10 * shares;
    let mut rig = bench.rig(&bench.root.join(format!("shares-{shares}")), port)?;
    let nodes = six_nodes(&rig.layout, port + 1);
    add_nodes(&mut rig, nodes)?;
    let mut create = rig.quorumctl()?;
    create.args(["volume", "create"]);
    if shares > 1 {
        create.args(["--shares", &shares.to_string(), "--without-archive"]);
    }
    capture(&mut create)?;
    let addresses = Vec::from_iter(rig.nodes.iter().map(NodeProcess::address));
    let ours = Settings::default()
        .with_quorum(&addresses)
        .with("pg_quorum.warm_cache", "off");
    rig.server.configure(&Bench::common_settings(&rig).and(&ours))?;
    rig.server.start()?;
    psql(
        &rig.server,
        "CREATE EXTENSION pg_quorum; CREATE TABLE loaded (id int, text text)",
    )?;
    fill(&rig.server, bench.options.scale)?;
    wait_until_applied(&rig)?;
    Ok(rig)
}

fn add_nodes(rig: &mut Rig, nodes: Vec<NodeProcess>) -> Result<()> {
    for node in nodes {
        let process = node.start(&rig.server.binaries, &rig.server.account, &NodeFlags::new())?;
        rig.processes.push(process);
        rig.nodes.push(node);
    }
    Ok(())
}

/// Returns the values of both sides. They take turns at going first.
fn in_turns(
    rigs: &[Rig; 2],
    rounds: u32,
    mut run: impl FnMut(&Rig, u32) -> Result<f64>,
) -> Result<[Vec<f64>; 2]> {
    let mut values: [Vec<f64>; 2] = Default::default();
    for round in 0..rounds {
        for side in [round % 2, 1 - round % 2].map(|side| side as usize) {
            wait_until_quiet()?;
            values[side].push(run(&rigs[side], round)?);
        }
    }
    Ok(values)
}

/// Loads new tables with this many rows each. Returns the CPU time that the nodes take to make pages of them.
fn load(rig: &Rig, round: u32, rows: u32) -> Result<f64> {
    let input = rig.server.pgdata.with_file_name("rows");
    let input = input.display();
    let select = format!("SELECT g, encode(sha384(int4send(g)), 'hex') FROM generate_series(1, {rows}) g");
    psql(&rig.server, &format!("COPY ({select}) TO '{input}'"))?;
    let copies = String::from_iter((0..TABLES).map(|table| {
        let name = format!("loaded_{round}_{table}");
        format!(
            "CREATE TABLE {name} () INHERITS (loaded); COPY {name} FROM '{input}' FREEZE; ANALYZE {name};"
        )
    }));
    let before = NodeCpu::of(rig)?;
    psql(&rig.server, &copies)?;
    wait_until_applied(rig)?;
    wait_until_quiet()?;
    let after = NodeCpu::of(rig)?;
    let (all, for_pages) = (after.total - before.total, after.for_pages_since(&before));
    report::detail(&format!(
        "{}: {for_pages:.1} of the nodes' {all:.1} s are for pages",
        rig.root().display()
    ));
    Ok(for_pages)
}

/// The CPU time of all nodes so far, in seconds.
struct NodeCpu {
    total: f64,
    /// By the IDs of the threads that do not build pages.
    of_other_threads: BTreeMap<u32, f64>,
}

impl NodeCpu {
    fn of(rig: &Rig) -> Result<NodeCpu> {
        let (mut total, mut of_other_threads) = (0.0, BTreeMap::new());
        for node in &rig.processes[..rig.nodes.len()] {
            total += CpuSeconds::of_process(node.id())?.total();
            // A thread may end at any time.
            let threads = fs::read_dir(format!("/proc/{}/task", node.id()))?.flatten();
            of_other_threads.extend(threads.filter_map(|thread| {
                let id = thread.file_name().to_str()?.parse().ok()?;
                let name = fs::read_to_string(thread.path().join("comm")).ok()?;
                let is_other = PAGE_THREADS.iter().all(|prefix| !name.starts_with(prefix));
                is_other.then_some((id, CpuSeconds::of_thread(id).ok()?.total()))
            }));
        }
        Ok(NodeCpu {
            total,
            of_other_threads,
        })
    }

    /// Threads that have ended count as building pages, because the helpers for redo live for one batch each.
    fn for_pages_since(&self, before: &NodeCpu) -> f64 {
        let threads = self.of_other_threads.iter();
        let others = threads.map(|(id, now)| now - before.of_other_threads.get(id).unwrap_or(&0.0));
        self.total - before.total - others.sum::<f64>()
    }
}

fn stores_mb(rig: &Rig) -> Result<Vec<f64>> {
    std::thread::scope(|scope| {
        let sizes = Vec::from_iter(
            rig.nodes
                .iter()
                .map(|node| scope.spawn(|| settled_megabytes(&node.segment_dir().join("derived")))),
        );
        sizes
            .into_iter()
            .map(|size| size.join().expect("du does not panic"))
            .collect()
    })
}

/// Leaves the server without local pages of its tables.
fn forget_pages(rig: &Rig) -> Result<()> {
    rig.restart_with(&[])?;
    psql(&rig.server, "SELECT quorum.drop_cache()")?;
    wait_until_quiet()
}

/// Returns the rate at which one process reads the loaded tables, in MB/s.
fn cold_scan(rig: &Rig) -> Result<f64> {
    forget_pages(rig)?;
    let size = "SELECT sum(pg_relation_size(inhrelid)) / 1e6 FROM pg_inherits";
    let scan = "SET max_parallel_workers_per_gather = 0; SET jit = off; SELECT count(*) FROM loaded";
    Ok(number(&rig.server, size)? / seconds_of(&rig.server, scan)?)
}

/// Splits the volume beside TPC-B. The command returns when the stores have narrowed.
#[expect(
    clippy::disallowed_methods,
    reason = "compared with the times in pgbench's log"
)]
fn split(bench: &Bench<'_>, rig: &Rig, shares: u32, figures: &mut Figures) -> Result<()> {
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    wait_until_quiet()?;
    for _ in 0..bench.options.rounds * bench.options.seconds {
        alone.extend(commits_of_a_second(rig)?);
    }
    let mut command = rig.quorumctl()?;
    command.args([
        "volume",
        "split",
        "--shares",
        &shares.to_string(),
        "--without-archive",
    ]);
    let (seconds, ended) = std::thread::scope(|scope| {
        let splitting = scope.spawn(|| {
            let began = Instant::now();
            capture(&mut command)?;
            anyhow::Ok((began.elapsed().as_secs_f64(), SystemTime::now()))
        });
        while !splitting.is_finished() {
            beside.extend(commits_of_a_second(rig)?);
        }
        splitting.join().expect("the command does not panic")
    })?;
    beside.retain(|commit| commit.ended <= ended);
    let [beside, alone] = [beside, alone].map(|commits| {
        quantile(
            &mut Vec::from_iter(commits.iter().map(|commit| commit.latency_ms)),
            99,
        )
    });
    figures.report(&format!("shares_split_to_{shares}"), seconds, "s")?;
    figures.compare(
        &format!("shares_split_to_{shares}_commit_p99"),
        beside,
        alone,
        "ms",
    )
}
