//! Running suites side by side, so that the processors work while tests wait for leases and timeouts.
//!
//! ```text
//!  builds ──▶ checks ─┬─▶ lanes        each takes the next suite, the longest ones first
//!                     └─▶ background   simulations, with the CPU time that is left
//! ```

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::Result;

use super::length::Length;
use super::suites::{Executables, Stage, Suite};
use super::tally::Tally;
use crate::report;

/// The lowest priority. Servers and compilers inherit it.
const NICE: i32 = 19;
/// Where each lane's ports begin.
const PORT_BASES: [u16; 3] = [17600, 18000, 18400];
const BACKGROUND_PORT_BASE: u16 = 18800;
/// At full length, suites wait less, and have tighter time limits.
const LANES_AT_FULL_LENGTH: usize = 2;
/// These suites start first, so that none of them runs alone in the end.
const LONGEST: [&str; 9] = [
    "archive",
    "regress",
    "corners",
    "failovers",
    "replica_faults",
    "unit",
    "machine",
    "redo",
    "warm",
];

struct Runner {
    executables: Executables,
    length: Length,
    /// Whether output is printed as it comes. Otherwise, each suite's output is printed when it ends.
    is_alone: bool,
    tally: Mutex<Tally>,
}

/// Runs the suites.
///
/// # Errors
/// The system suites cannot be built.
pub fn run(suites: &[Suite], length: Length) -> Result<Tally> {
    let runner = &Runner {
        executables: Executables::build(suites)?,
        length,
        is_alone: suites.len() == 1,
        tally: Mutex::default(),
    };
    let prepared = |stage| {
        Vec::from_iter(
            suites
                .iter()
                .filter(|suite| suite.stage() == stage && runner.prepare(suite)),
        )
    };
    let [checks, mut queue, background] = [Stage::Checks, Stage::Lanes, Stage::Background].map(prepared);
    checks
        .iter()
        .for_each(|suite| runner.run(suite, BACKGROUND_PORT_BASE));
    queue.sort_by_key(|suite| {
        LONGEST
            .iter()
            .position(|name| *name == suite.name())
            .unwrap_or(usize::MAX)
    });
    let taken = AtomicUsize::new(0);
    let next = || queue.get(taken.fetch_add(1, Ordering::Relaxed));
    let lanes = if length == Length::Full {
        LANES_AT_FULL_LENGTH
    } else {
        PORT_BASES.len()
    };
    std::thread::scope(|scope| {
        for port_base in PORT_BASES.into_iter().take(lanes) {
            scope.spawn(move || std::iter::from_fn(next).for_each(|suite| runner.run(suite, port_base)));
        }
        scope.spawn(move || {
            // Linux accepts a thread ID in place of a process ID here. Without the lower priority the suites work as well.
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
            background
                .iter()
                .for_each(|suite| runner.run(suite, BACKGROUND_PORT_BASE));
        });
    });
    Ok(std::mem::take(
        &mut runner.tally.lock().expect("no lane has panicked"),
    ))
}

impl Runner {
    /// Returns false if the suite cannot be prepared. It has failed then, and the others still run.
    fn prepare(&self, suite: &Suite) -> bool {
        suite
            .prepare(self.length)
            .map_err(|error| self.count(&failure(suite, &error)))
            .is_ok()
    }

    fn run(&self, suite: &Suite, port_base: u16) {
        report::step(&format!("Suite {suite}"));
        let (begin, mut output) = (Instant::now(), String::new());
        let outcome = suite.run(
            &self.executables,
            self.length,
            port_base,
            &mut |line| match self.is_alone {
                true => println!("{line}"),
                false => output.extend([line, "\n"]),
            },
        );
        print!("{output}");
        let tally = outcome.unwrap_or_else(|error| failure(suite, &error));
        report::detail(&format!("{suite}: {tally} in {} s", begin.elapsed().as_secs()));
        self.count(&tally);
    }

    fn count(&self, tally: &Tally) {
        self.tally.lock().expect("no lane has panicked").add(tally);
    }
}

fn failure(suite: &Suite, error: &anyhow::Error) -> Tally {
    let reason = format!("{suite}: {error:#}");
    report::detail(&reason);
    Tally {
        reasons: vec![reason],
        ..Tally::one(suite.name(), false)
    }
}
