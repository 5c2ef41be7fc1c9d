//! The processor time that a piece of work takes, by process and thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};
use deployment::{NODE_NAMES, descendants};

use super::figure::{Figures, ProfileLine, median};
use super::kernel::{CpuSeconds, ProcessorTicks, TICKS_PER_SECOND};
use super::peers::Peer;
use super::psql::Session;
use super::setup::Rig;

/// Kinds of threads with less than this share of a peer's total are not reported.
const LEAST_SHARE: f64 = 0.002;

/// Several rounds of the same work, by peer.
#[derive(Default)]
pub struct Profile(BTreeMap<&'static str, Vec<Round>>);

/// One run of the work. All usage is for one unit of it, such as a transaction.
pub struct Round {
    units_per_second: f64,
    by_kind: BTreeMap<String, Usage>,
    /// The time that the machine's processors were idle.
    idle_microseconds: f64,
    /// The time that they were busy, with whatever program.
    busy_microseconds: f64,
}

#[derive(Clone, Copy, Default, Debug, PartialEq)]
struct Usage {
    microseconds: f64,
    /// The part of them in the kernel, which is sampled at its ticks.
    kernel_microseconds: f64,
    /// How often a thread was given a processor.
    switches: f64,
}

/// The usage of all threads so far, by their kind and ID.
struct Threads(BTreeMap<(String, u32), Usage>);

impl Profile {
    /// Adds a round, and returns it.
    pub fn add(&mut self, peer: Peer, round: Round) -> &Round {
        let rounds = self.0.entry(peer.name()).or_default();
        rounds.push(round);
        &rounds[rounds.len() - 1]
    }

    /// Adds a round in which one session runs statements that do `units` of work. Returns the units per second.
    pub fn record_statements(&mut self, peer: Peer, rig: &Rig, statements: &str, units: u32) -> Result<f64> {
        let mut session = Session::open(&rig.server)?;
        let round = Round::measure(rig, || session.run(statements).map(|_| units.into()))?;
        Ok(self.add(peer, round).units_per_second)
    }

    /// Reports the medians for each peer and kind of thread. `work` names one unit, such as "a table".
    pub fn report(&self, figures: &mut Figures, work: &str) -> Result<()> {
        for (peer, rounds) in &self.0 {
            let of = |value: &dyn Fn(&Round) -> f64| median(rounds.iter().map(value).collect()).round();
            let line = |threads, microseconds| ProfileLine {
                work,
                peer,
                threads,
                microseconds,
                kernel_microseconds: None,
                switches: None,
            };
            let least = LEAST_SHARE * of(&Round::microseconds);
            let kinds: BTreeSet<_> = rounds.iter().flat_map(|round| round.by_kind.keys()).collect();
            for kind in kinds {
                let usage = |round: &Round| round.by_kind.get(kind).copied().unwrap_or_default();
                let microseconds = of(&|round| usage(round).microseconds);
                if microseconds >= least {
                    figures.profile(&ProfileLine {
                        kernel_microseconds: Some(of(&|round| usage(round).kernel_microseconds)),
                        switches: Some(of(&|round| 100.0 * usage(round).switches) / 100.0),
                        ..line(kind, microseconds)
                    })?;
                }
            }
            let rest = of(&|round| round.busy_microseconds - round.microseconds());
            figures.profile(&line("the rest of the machine", rest))?;
            figures.profile(&line("idle processors", of(&|round| round.idle_microseconds)))?;
        }
        Ok(())
    }
}

impl Round {
    /// Runs `work`, which returns how many units it has done. A session that ends before `work` does is not counted as
    /// the peer's, but with the rest of the machine.
    pub fn measure(rig: &Rig, work: impl FnOnce() -> Result<f64>) -> Result<Round> {
        let (threads, before, started) = (Threads::of(rig)?, ProcessorTicks::now()?, Instant::now());
        let units = work()?;
        let (elapsed, after) = (started.elapsed(), ProcessorTicks::now()?);
        let idle = after.idle + after.waiting_for_disk - before.idle - before.waiting_for_disk;
        let microseconds = |ticks| 1e6 * ticks / TICKS_PER_SECOND / units;
        Ok(Round {
            units_per_second: units / elapsed.as_secs_f64(),
            by_kind: Threads::of(rig)?.since(&threads, units),
            idle_microseconds: microseconds(idle),
            busy_microseconds: microseconds(after.available - before.available - idle),
        })
    }

    /// Returns the processor time of the server and its copies.
    pub fn microseconds(&self) -> f64 {
        self.by_kind.values().map(|usage| usage.microseconds).sum()
    }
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
            sum.kernel_microseconds += (now.kernel_microseconds - then.kernel_microseconds) / count;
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
        kernel_microseconds: 1e6 * CpuSeconds::of_thread(id).ok()?.kernel,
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
                "nodes: {}",
                NODE_NAMES
                    .iter()
                    .fold(thread, |name, node| name.trim_end_matches(node))
            )
        }
        None => thread.to_owned(),
    };
    kind.trim_end_matches([' ', '-']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn threads(threads: &[(&str, u32, f64)]) -> Threads {
        let usage = |microseconds| Usage {
            microseconds,
            kernel_microseconds: microseconds / 2.0,
            switches: microseconds / 10.0,
        };
        let entry = |&(kind, id, time): &(&str, u32, f64)| ((kind.to_owned(), id), usage(time));
        Threads(threads.iter().map(entry).collect())
    }

    #[test]
    fn new_threads_count_in_full_and_ended_ones_not_at_all() {
        let before = threads(&[("backends", 1, 100.0), ("backends", 2, 9000.0)]);
        let after = threads(&[("backends", 1, 300.0), ("backends", 3, 600.0)]);
        let expected = Usage {
            microseconds: 200.0,
            kernel_microseconds: 100.0,
            switches: 20.0,
        };
        assert_eq!(
            after.since(&before, 4.0),
            [("backends".to_owned(), expected)].into()
        );
    }
}
