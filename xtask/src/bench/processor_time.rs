//! Where processor time goes, by process and thread: for a transaction of TPC-B, and in an idle deployment.

use std::collections::BTreeMap;
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use deployment::{NODE_NAMES, descendants};

use super::comparison::Comparison;
use super::figure::{Figures, median};
use super::peers::{Conditions, Peer};
use super::psql::{number, pgbench};
use super::setup::{Bench, Rig};

const CLIENTS: u32 = 8;
/// How long a new deployment takes to finish its background work.
const SETTLING: Duration = Duration::from_secs(60);
const IDLE_ROUND: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
struct Usage {
    microseconds: f64,
    /// How often a thread was given a processor.
    switches: f64,
}

/// The usage of all threads so far, by their kind and ID.
struct Threads(BTreeMap<(String, u32), Usage>);

pub fn of_a_transaction(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let conditions = Conditions {
        is_on_tmpfs: true,
        ..Conditions::default()
    };
    let comparison = Comparison::filled(bench, &[Peer::Stock, Peer::Receivers], conditions)?;
    let mut kinds = ByKind::default();
    let totals = comparison.measure(figures, "transaction_cpu", "us", |peer, rig| {
        std::thread::scope(|scope| {
            // The sessions must be there at both looks.
            let load = scope.spawn(|| pgbench(&rig.server, CLIENTS, bench.options.seconds + 1));
            sleep(Duration::from_millis(300));
            let look = || {
                anyhow::Ok((
                    number(&rig.server, "SELECT pg_snapshot_xmax(pg_current_snapshot())")?,
                    Threads::of(rig)?,
                ))
            };
            let (first, before) = look()?;
            sleep(Duration::from_secs(bench.options.seconds.into()));
            let (last, after) = look()?;
            load.join().expect("pgbench's thread does not panic")?;
            Ok(kinds.add(peer, after.since(&before, last - first)))
        })
    })?;
    let total = |wanted| Some(totals[comparison.rigs.iter().position(|(peer, _)| *peer == wanted)?]);
    if let [Some(ours), Some(stock), Some(baseline)] = [Peer::Quorum, Peer::Stock, Peer::Baseline].map(total)
    {
        figures.compare(
            "transaction_cpu_beyond_stock_against_baseline",
            ours - stock,
            baseline - stock,
            "us",
        )?;
    }
    kinds.report(figures, "transaction", 1.0)
}

pub fn when_idle(bench: &Bench<'_>, figures: &mut Figures) -> Result<()> {
    let comparison = Comparison::start(bench, &[], Conditions::default())?;
    sleep(SETTLING);
    let mut kinds = ByKind::default();
    comparison.measure(figures, "idle_second_cpu", "us", |peer, rig| {
        let (before, started) = (Threads::of(rig)?, Instant::now());
        sleep(IDLE_ROUND);
        Ok(kinds.add(
            peer,
            Threads::of(rig)?.since(&before, started.elapsed().as_secs_f64()),
        ))
    })?;
    kinds.report(figures, "idle_second", 100.0)
}

impl Threads {
    fn of(rig: &Rig) -> Result<Threads> {
        let postmaster = rig.server.postmaster().context("the server has stopped")?;
        let others = rig.processes.iter().map(std::process::Child::id);
        let mut threads = BTreeMap::new();
        for pid in descendants(postmaster)
            .into_iter()
            .chain([postmaster])
            .chain(others)
        {
            // Processes and threads may end at any time.
            for task in fs::read_dir(format!("/proc/{pid}/task"))
                .into_iter()
                .flatten()
                .flatten()
            {
                threads.extend(
                    task.file_name()
                        .to_str()
                        .and_then(|id| read_thread(id.parse().ok()?)),
                );
            }
        }
        Ok(Threads(threads))
    }

    /// Returns the usage since `before` by kind of thread, divided by `count`.
    fn since(&self, before: &Threads, count: f64) -> BTreeMap<String, Usage> {
        let mut kinds = BTreeMap::<String, Usage>::new();
        for (thread, now) in &self.0 {
            let then = before.0.get(thread).copied().unwrap_or_default();
            let sum = kinds.entry(thread.0.clone()).or_default();
            sum.microseconds += (now.microseconds - then.microseconds) / count;
            sum.switches += (now.switches - then.switches) / count;
        }
        kinds
    }
}

/// Reads `schedstat`: nanoseconds on a processor, nanoseconds in the queue, time slices (the kernel's sched-stats.rst).
fn read_thread(id: u32) -> Option<((String, u32), Usage)> {
    let read = |file| fs::read_to_string(format!("/proc/{id}/task/{id}/{file}")).ok();
    let numbers: Vec<f64> = read("schedstat")?
        .split_whitespace()
        .flat_map(str::parse)
        .collect();
    let usage = Usage {
        microseconds: numbers.first()? / 1000.0,
        switches: *numbers.get(2)?,
    };
    Some(((kind_of(&read("cmdline")?, read("comm")?.trim()), id), usage))
}

fn kind_of(command_line: &str, thread: &str) -> String {
    let title = command_line.split('\0').next().unwrap_or_default();
    let kind = match title.strip_prefix("postgres: ") {
        Some(title) if title.starts_with("postgres ") => "backends".to_owned(),
        Some(title) if title.starts_with("walsender") => "walsenders".to_owned(),
        Some(title) if title.contains("link") => "link worker".to_owned(),
        Some(_) => "other server processes".to_owned(),
        None if title.ends_with("quorumd") => {
            format!(
                "nodes {}",
                NODE_NAMES
                    .iter()
                    .fold(thread, |name, node| name.trim_end_matches(node))
            )
        }
        None => thread.to_owned(),
    };
    kind.trim().replace([' ', '-'], "_")
}

/// The rounds' results by peer and kind of thread.
#[derive(Default)]
struct ByKind(BTreeMap<String, Vec<Usage>>);

impl ByKind {
    /// Returns the round's microseconds in total.
    fn add(&mut self, peer: Peer, round: BTreeMap<String, Usage>) -> f64 {
        let total = round.values().map(|usage| usage.microseconds).sum();
        for (kind, usage) in round {
            self.0
                .entry(format!("{}_{kind}", peer.name()))
                .or_default()
                .push(usage);
        }
        total
    }

    fn report(&self, figures: &mut Figures, prefix: &str, least_microseconds: f64) -> Result<()> {
        for (kind, rounds) in &self.0 {
            let microseconds = median(rounds.iter().map(|usage| usage.microseconds).collect());
            if microseconds >= least_microseconds {
                figures.report(&format!("{prefix}_cpu_{kind}"), microseconds, "us")?;
                let switches = median(rounds.iter().map(|usage| usage.switches).collect());
                figures.report(&format!("{prefix}_switches_{kind}"), switches, "switches")?;
            }
        }
        Ok(())
    }
}
