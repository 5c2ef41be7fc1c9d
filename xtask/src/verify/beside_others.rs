//! Suites that run beside the others, one after the other. Their output is printed when all have ended.

use std::thread::JoinHandle;

use anyhow::{Result, anyhow};

use super::suites::Suite;
use super::tally::Tally;
use super::{prepare, run};
use crate::report;

/// The priority (`nice`) of a patient suite: about a tenth of what the others get. Its servers and tests inherit it.
const NICE: i32 = 10;

pub struct BesideOthers(JoinHandle<Result<(Tally, String)>>);

impl BesideOthers {
    /// Starts the suites after preparing and building them, so that the others do not wait for a slow build. If that fails,
    /// the suite tries again, and counts it as a failure.
    pub fn start(mut suites: Vec<Suite>, full: bool) -> BesideOthers {
        suites.sort_by_key(|suite| !suite.is_patient());
        for suite in &suites {
            report::step(&format!("Suite {}, beside the others", suite.name()));
            if let Err(error) = prepare(suite).and_then(|()| suite.build()) {
                report::detail(&format!("{error:#}"));
            }
        }
        BesideOthers(std::thread::spawn(move || {
            let (mut tally, mut output) = (Tally::default(), String::new());
            for suite in suites {
                // A thread for each suite, because a priority cannot be raised again.
                let (more, text) = join(std::thread::spawn(move || run_quietly(&suite, full)))?;
                tally.add(&more);
                output.push_str(&text);
            }
            Ok((tally, output))
        }))
    }

    /// Waits for the end of the suites.
    ///
    /// # Errors
    /// A suite could not be run.
    pub fn finish(self) -> Result<Tally> {
        let (tally, output) = join(self.0)?;
        print!("{output}");
        Ok(tally)
    }
}

fn run_quietly(suite: &Suite, full: bool) -> Result<(Tally, String)> {
    if suite.is_patient() {
        // Linux accepts a thread ID in place of a process ID here. Without the lower priority the suite works as well.
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
    }
    let mut output = String::new();
    let tally = run(suite, full, &mut |line| {
        output.push_str(line);
        output.push('\n');
    })?;
    Ok((tally, output))
}

fn join<T>(thread: JoinHandle<Result<T>>) -> Result<T> {
    thread
        .join()
        .map_err(|_| anyhow!("the thread of a suite has panicked"))?
}
