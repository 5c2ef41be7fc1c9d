//! Runs a simulation with many seeds, on all processors.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::UnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};

pub struct Violation {
    pub checker: &'static str,
    pub message: String,
}

/// Ends the run. Unlike a panic this prints nothing, because mutations are expected to end so.
pub fn violation(checker: &'static str, message: String) -> ! {
    std::panic::resume_unwind(Box::new(Violation { checker, message }))
}

fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(
        value
            .parse()
            .unwrap_or_else(|_| panic!("invalid {name}: expected a number")),
    )
}

/// Returns the seeds to run. Unless the command says otherwise, their number is `usual`, or `full` at full length.
pub fn seeds(usual: u64, full: u64) -> RangeInclusive<u64> {
    if let Some(seed) = setting("PG_QUORUM_TEST_SEED") {
        return seed..=seed;
    }
    let is_full =
        std::env::var_os("PG_QUORUM_TEST_FULL").is_some_and(|value| value != "0" && !value.is_empty());
    let first = setting("PG_QUORUM_TEST_FIRST_SEED").unwrap_or(1);
    first..=first + setting("PG_QUORUM_TEST_SEEDS").unwrap_or(if is_full { full } else { usual }) - 1
}

/// Prints the sums of the runs' counts.
///
/// # Panics
/// If one of `expected` has happened less than once in a hundred runs. Such a simulation proves little.
pub fn report_counts<K: Borrow<str>>(runs: &[BTreeMap<K, u64>], expected: &[&str]) {
    let mut total = BTreeMap::<&str, u64>::new();
    for (what, count) in runs.iter().flatten() {
        *total.entry(what.borrow()).or_default() += count;
    }
    println!("{} seeds, no violation: {total:#?}", runs.len());
    for what in expected {
        let count = total.get(what).copied().unwrap_or(0);
        assert!(count >= runs.len() as u64 / 100, "too few {what}");
    }
}

/// Makes one run.
///
/// # Errors
/// A checker or an assertion has failed.
pub fn try_seed<T>(run: impl FnOnce() -> T + UnwindSafe) -> Result<T, Violation> {
    std::panic::catch_unwind(run).map_err(|payload| match payload.downcast::<Violation>() {
        Ok(violation) => *violation,
        Err(_) => Violation {
            checker: "assertion",
            message: "see the panic above".to_owned(),
        },
    })
}

/// Runs a simulation with each seed, and returns the results in any order.
///
/// # Panics
/// At the first seed that fails, with the command that replays it in `suite`.
pub fn for_each_seed<T: Send>(suite: &str, seeds: RangeInclusive<u64>, run: fn(u64) -> T) -> Vec<T> {
    let next = AtomicU64::new(*seeds.start());
    let run_or_stop = |seed| {
        try_seed(|| run(seed)).map_err(|Violation { checker, message }| {
            next.store(seeds.end() + 1, Ordering::Relaxed);
            format!(
                "seed {seed} fails; to replay it: cargo xtask test {suite} --seed {seed}\n{checker}: {message}"
            )
        })
    };
    let work = || -> Vec<Result<T, String>> {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        taken
            .take_while(|seed| seeds.contains(seed))
            .map(run_or_stop)
            .collect()
    };
    std::thread::scope(|scope| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let outcomes = threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("failures are caught"));
        outcomes
            .map(|outcome| outcome.unwrap_or_else(|failure| panic!("{failure}")))
            .collect()
    })
}
