//! PostgreSQL's isolation suite, with its sessions on two replicas and its expected output unchanged.
//!
//! Every specification runs. One that needs what forwarding refuses must be in `isolation_exceptions.txt`, and must
//! first differ from the expected output in the way that is stated there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use deployment::{PostgresSource, pg_isolation_regress};

use super::cases::is_chosen;
use super::read_file;
use super::router::with_router;
use crate::rig::Rig;

/// A specification that does not pass.
struct Exception<'a> {
    reason: &'a str,
    /// Part of the first line that is not the expected one.
    symptom: &'a str,
}

#[test]
fn postgresqls_isolation_tests_pass_through_two_replicas_except_for_the_listed_ones() {
    let rig = Rig::start("forwarding-isolation", &[0, 0]);
    let binaries = &rig.group.cluster.server.binaries;
    let suite = PostgresSource::prepared(binaries)
        .expect("the server's source package")
        .isolation();
    let schedule = fs::read_to_string(suite.join("isolation_schedule")).expect("read the schedule");
    let names = schedule.lines().filter_map(|line| line.strip_prefix("test: "));
    let list = read_file("isolation_exceptions.txt");
    let exceptions = exceptions(&list, &binaries.major.to_string());
    let (mut passed, mut permutations, mut problems) = (0, 0, Vec::new());
    let mut reasons = BTreeMap::<&str, usize>::new();
    for name in names.filter(|name| is_chosen(name)) {
        let outcome = with_router(&rig, |port| run(&rig, &suite, name, port));
        if outcome.is_err() {
            rig.clear();
        }
        match (outcome, exceptions.get(name)) {
            (Ok(count), None) => (passed, permutations) = (passed + 1, permutations + count),
            (Ok(_), Some(_)) => problems.push(format!("{name} passes, but is listed")),
            (Err(difference), Some(exception)) if difference.found.contains(exception.symptom) => {
                *reasons.entry(exception.reason).or_default() += 1;
            }
            (Err(difference), _) => {
                println!("{name}: {difference}");
                problems.push(format!("{name} fails"));
            }
        }
    }
    println!("{passed} specifications with {permutations} permutations pass. The others:");
    for (reason, count) in reasons {
        println!("{count:4} {reason}");
    }
    assert!(problems.is_empty(), "{problems:?}");
}

/// Parses the list, for one major version.
fn exceptions<'a>(list: &'a str, major: &str) -> BTreeMap<&'a str, Exception<'a>> {
    let mut exceptions = BTreeMap::new();
    for paragraph in list.split("\n\n").skip(1) {
        let (reason, lines) = paragraph.split_once('\n').expect("a reason");
        for line in lines.lines() {
            let (name, symptom) = line.split_once(": ").expect("a name and a symptom");
            let (name, majors) = name.split_once(' ').unwrap_or((name, major));
            if majors.contains(major) {
                exceptions.insert(name, Exception { reason, symptom });
            }
        }
    }
    exceptions
}

/// The first line of the output that no expected file has there.
struct Difference {
    number: usize,
    found: String,
    expected: String,
    step: String,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Difference {
            number,
            found,
            expected,
            step,
        } = self;
        write!(
            formatter,
            "line {number} is {found:?}, not {expected:?}, after {step:?}"
        )
    }
}

/// Runs one specification up to its first difference. Returns the number of its permutations.
fn run(rig: &Rig, suite: &Path, name: &str, port: u16) -> Result<usize, Difference> {
    let suffixes = std::iter::once(String::new()).chain((0..10).map(|number| format!("_{number}")));
    let files = suffixes
        .filter_map(|suffix| fs::read_to_string(suite.join(format!("expected/{name}{suffix}.out"))).ok());
    let files = Vec::from_iter(files);
    let mut candidates = Vec::from_iter(files.iter().map(|file| Vec::from_iter(file.lines())));

    let program = pg_isolation_regress(&rig.group.cluster.server.binaries).expect("find the test program");
    let (output, input) = std::io::pipe().expect("make a pipe");
    // The environment is that of `pg_regress` (`initialize_environment`, 15.20).
    let mut tester = Command::new(program.with_file_name("isolationtester"))
        .arg(format!(
            "host=127.0.0.1 port={port} user=postgres dbname=postgres sslmode=disable gssencmode=disable"
        ))
        .env("PGAPPNAME", format!("isolation/{name}"))
        .env("PGTZ", "America/Los_Angeles")
        .env("PGDATESTYLE", "Postgres, MDY")
        .env(
            "PGOPTIONS",
            "-c intervalstyle=postgres_verbose -c pg_quorum.forward_writes=on",
        )
        .env("PGISOLATIONTIMEOUT", "30")
        .stdin(File::open(suite.join(format!("specs/{name}.spec"))).expect("open the specification"))
        .stdout(input.try_clone().expect("copy the pipe"))
        .stderr(input)
        .spawn()
        .expect("start isolationtester");
    let lines = BufReader::new(output).lines().map(|line| line.ok()).chain([None]);
    let (mut outcome, mut step) = (Ok(0), String::new());
    for (index, line) in lines.enumerate() {
        let expected = candidates[0].get(index).copied().unwrap_or_default().to_owned();
        candidates.retain(|lines| lines.get(index).copied() == line.as_deref());
        let found = line.unwrap_or_default();
        if candidates.is_empty() {
            outcome = Err(Difference {
                number: index + 1,
                found,
                expected,
                step,
            });
            break;
        } else if found.starts_with("starting permutation") {
            outcome = outcome.map(|count| count + 1);
        } else if found.starts_with("step ") {
            step = found;
        }
    }
    tester.kill().expect("kill isolationtester");
    tester.wait().expect("wait for isolationtester");
    outcome
}
