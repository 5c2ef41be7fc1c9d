//! Runs `quorumctl` in a cluster's directory.

use std::process::Command;
use std::time::Duration;

use pg_quorum_tests::cluster::Cluster;
use serde_json::Value;

pub const PATIENCE: Duration = Duration::from_secs(60);

/// Returns both outputs, as an error if the exit status is not 0.
pub fn outcome(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("run the program");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

pub fn command(cluster: &Cluster, line: &str) -> Command {
    let mut command = cluster.quorumctl();
    command.current_dir(&cluster.layout.root).args(line.split(' '));
    command
}

pub fn run(cluster: &Cluster, line: &str) -> Result<String, String> {
    outcome(&mut command(cluster, line))
}

/// Ignores the exit status.
pub fn json(cluster: &Cluster, line: &str) -> Value {
    let output = command(cluster, line).arg("--json").output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
}

#[track_caller]
pub fn assert_fails(cluster: &Cluster, line: &str, words: &str) {
    let text = run(cluster, line).expect_err(line);
    assert!(text.contains(words), "{line}: no {words:?} in:\n{text}");
}
