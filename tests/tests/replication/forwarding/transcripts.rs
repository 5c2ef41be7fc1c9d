//! A forwarding session gets the same messages as a session on the writer: rows, tags, errors, notices, reports of
//! settings, and states of the transaction.

use deployment::Server;
use pg_quorum_tests::sql::value;

use super::cases::is_chosen;
use super::read_file;
use super::wire::{Protocol, Wire};
use crate::forwarding::rig::Rig;

/// In `transcripts.txt`, `# NAME` begins a script. Each other line is one message or pipeline, with `\;` between its
/// statements. One that begins with `!` must fail, and the others must not.
#[test]
fn a_forwarding_session_gets_the_answers_of_a_session_on_the_writer() {
    let rig = Rig::start("forwarding-transcripts", &[0]);
    rig.define(&read_file("transcripts_schema.sql"));
    let scripts = read_file("transcripts.txt");
    let mut failed = Vec::new();
    let mut compared = 0;
    for script in scripts.split("# ").skip(1) {
        let (name, lines) = script.split_once('\n').expect("a name");
        if !is_chosen(name) {
            continue;
        }
        let lines = Vec::from_iter(lines.lines().filter(|line| !line.is_empty()));
        for protocol in [Protocol::Simple, Protocol::Extended, Protocol::Binary] {
            let expected = transcript(&rig, &rig.group.cluster.server, protocol, &lines);
            let found = transcript(&rig, rig.replica(0), protocol, &lines);
            compared += 1;
            if let Some(problem) = first_problem(&lines, &expected, &found) {
                println!("{name}, {protocol:?}: {problem}");
                failed.push(name);
                break;
            }
        }
    }
    println!("{compared} transcripts compared");
    assert!(failed.is_empty(), "failed scripts: {failed:?}");
}

/// Returns the answers to each line, and then the writer's data.
pub fn transcript(rig: &Rig, server: &Server, protocol: Protocol, lines: &[&str]) -> Vec<Vec<String>> {
    rig.define("CALL start_over()");
    let mut wire = Wire::open(server);
    let statements = lines
        .iter()
        .map(|line| Vec::from_iter(line.trim_start_matches('!').split(" \\; ")));
    let mut answers = Vec::from_iter(statements.map(|statements| wire.run(protocol, &statements)));
    // The protocol gives changed parameters no order.
    for line in &mut answers {
        line.chunk_by_mut(|one, next| one.starts_with("S ") && next.starts_with("S "))
            .for_each(<[String]>::sort);
    }
    answers.push(vec![value(&mut rig.writer(), "SELECT content()")]);
    answers
}

fn first_problem(lines: &[&str], expected: &[Vec<String>], found: &[Vec<String>]) -> Option<String> {
    let lines = lines.iter().chain(&["the data in the end"]).zip(expected);
    let has_error = |answers: &[String]| answers.iter().any(|answer| answer.starts_with("E "));
    if let Some((line, expected)) = lines
        .clone()
        .find(|(line, expected)| line.starts_with('!') != has_error(expected))
    {
        return Some(format!(
            "the script is wrong about {line}\n  writer:  {expected:?}"
        ));
    }
    let ((line, expected), found) = lines
        .zip(found)
        .find(|((_, expected), found)| expected != found)?;
    Some(format!("{line}\n  writer:  {expected:?}\n  replica: {found:?}"))
}
