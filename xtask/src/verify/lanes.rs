//! Running suites side by side, so that the processors work while tests wait for leases and timeouts.
//!
//! ```text
//!  first lane    suites that keep a processor busy ──────────────────────▶ later suites
//!  second lane   suites that mostly wait ──▶ until another lane is done ─▶ later suites
//!  background    builds for the later suites, clippy, redo, sim
//! ```

use std::sync::{Mutex, mpsc};
use std::time::Instant;

use anyhow::Result;
use types::PgMajor;

use super::suites::{Executables, Lane, Suite};
use super::tally::Tally;
use crate::report;

/// The lowest priority. Servers and compilers inherit it.
const NICE: i32 = 19;
/// Where each lane's ports begin.
const PORT_BASES: [u16; 3] = [17600, 18000, 18400];

struct Runner {
    executables: Executables,
    full: bool,
    /// Whether output is printed as it comes. Otherwise, each suite's output is printed when it ends.
    is_alone: bool,
    tally: Mutex<Tally>,
}

/// Runs the suites. Those for other versions than `major` run later.
///
/// # Errors
/// The system suites cannot be built.
pub fn run(suites: &[Suite], major: PgMajor, full: bool) -> Result<Tally> {
    let runner = &Runner {
        executables: Executables::build(suites)?,
        full,
        is_alone: suites.len() == 1,
        tally: Mutex::default(),
    };
    let prepared = |lane| {
        suites
            .iter()
            .filter(move |suite| suite.lane(major) == lane && runner.prepare(suite))
    };
    let [busy, waiting] = [Lane::Busy, Lane::Waiting].map(|lane| prepared(lane).collect::<Vec<_>>());
    let (ready, later) = mpsc::channel();
    let later = &Mutex::new(later);
    let later = move || std::iter::from_fn(move || later.lock().ok()?.recv().ok());
    let (done, another_is_done) = mpsc::channel();
    let done = &done;
    std::thread::scope(|scope| {
        scope.spawn(move || {
            busy.into_iter()
                .for_each(|suite| runner.run(suite, PORT_BASES[0]));
            // The second lane may have ended.
            let _ = done.send(());
            later().for_each(|suite| runner.run(suite, PORT_BASES[0]));
        });
        scope.spawn(move || {
            waiting
                .into_iter()
                .for_each(|suite| runner.run(suite, PORT_BASES[1]));
            // Two busy suites beside the builds would come close to their time limits.
            another_is_done.recv().expect("the sender outlives the lanes");
            later().for_each(|suite| runner.run(suite, PORT_BASES[1]));
        });
        scope.spawn(move || {
            // Linux accepts a thread ID in place of a process ID here. Without the lower priority the suites work as well.
            let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
            prepared(Lane::Later)
                .for_each(|suite| ready.send(suite).expect("the receiver outlives the lanes"));
            drop(ready);
            prepared(Lane::Background).for_each(|suite| runner.run(suite, PORT_BASES[2]));
            let _ = done.send(());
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
            .prepare()
            .map_err(|error| self.count(&failure(suite, &error)))
            .is_ok()
    }

    fn run(&self, suite: &Suite, port_base: u16) {
        report::step(&format!("Suite {suite}"));
        let (begin, mut output) = (Instant::now(), String::new());
        let outcome = suite.run(
            &self.executables,
            self.full,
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
