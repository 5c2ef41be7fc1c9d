//! PostgreSQL's isolation suite, with its sessions on two replicas, against its own expected output.
//!
//! Every specification runs. One that needs what forwarding refuses must be in `isolation_exceptions.txt`, and must
//! first differ from the expected output in the way that is stated there.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use deployment::{PostgresSource, pg_isolation_regress};

use super::cases::is_chosen;
use super::read_file;
use super::router::with_router;
use crate::forwarding::rig::Rig;

/// A specification that does not pass.
struct Exception<'a> {
    reason: &'a str,
    /// Part of [`Difference::found`].
    symptom: &'a str,
}

#[test]
fn postgresqls_isolation_tests_pass_through_two_replicas_except_for_the_listed_ones() {
    let rig = Rig::start("forwarding-isolation", &[0, 0]);
    rig.clear();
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
                println!("{name}, line {}: {:?}", difference.line_number, difference.found);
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

/// The place where the output leaves all expected files.
struct Difference {
    line_number: usize,
    /// The first unexpected line, and the rest of its step up to an error.
    found: String,
}

/// The rest of an expected file: each session's notices, and all other lines. A notice takes a longer way than the news that its
/// session waits for a lock, so `isolationtester` may print it later than it would with one server.
struct Expected<'a>(BTreeMap<&'a str, VecDeque<&'a str>>);

impl<'a> Expected<'a> {
    fn new(file: &'a str) -> Expected<'a> {
        let mut streams = BTreeMap::<_, VecDeque<_>>::new();
        for line in file.lines() {
            streams
                .entry(Expected::stream_of(line))
                .or_default()
                .push_back(line);
        }
        Expected(streams)
    }

    fn stream_of(line: &str) -> &str {
        line.split_once(": NOTICE:  ").map_or("", |(session, _)| session)
    }

    fn take(&mut self, line: &str) -> bool {
        self.0
            .get_mut(Expected::stream_of(line))
            .and_then(VecDeque::pop_front)
            == Some(line)
    }

    fn is_complete(&self) -> bool {
        self.0.values().all(VecDeque::is_empty)
    }
}

/// Reads the output up to its first difference. Returns the number of permutations.
fn compare(mut lines: impl Iterator<Item = String>, files: &[String]) -> Result<usize, Difference> {
    let mut candidates = Vec::from_iter(files.iter().map(|file| Expected::new(file)));
    let (mut line_number, mut permutations) = (1, 0);
    while let Some(mut found) = lines.next() {
        candidates.retain_mut(|expected| expected.take(&found));
        if candidates.is_empty() {
            while !found.contains("ERROR:") {
                let Some(line) = lines.next().filter(|line| !line.starts_with("step ")) else {
                    break;
                };
                found = format!("{found}\n{line}");
            }
            return Err(Difference { line_number, found });
        }
        line_number += 1;
        permutations += usize::from(found.starts_with("starting permutation"));
    }
    if !candidates.iter().any(Expected::is_complete) {
        let found = "the end".to_owned();
        return Err(Difference { line_number, found });
    }
    Ok(permutations)
}

/// Runs one specification, and returns the result of [`compare`].
fn run(rig: &Rig, suite: &Path, name: &str, port: u16) -> Result<usize, Difference> {
    let suffixes = std::iter::once(String::new()).chain((0..10).map(|number| format!("_{number}")));
    let files = suffixes
        .filter_map(|suffix| fs::read_to_string(suite.join(format!("expected/{name}{suffix}.out"))).ok());
    let files = Vec::from_iter(files);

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
    let outcome = compare(BufReader::new(output).lines().map_while(Result::ok), &files);
    tester.kill().expect("kill isolationtester");
    tester.wait().expect("wait for isolationtester");
    outcome
}
