//! Runs `quorumctl --json` with the supervisor's credentials, and without the defaults of its account.

use std::process::{Command, Stdio};

use api::Problem;
use serde_json::Value;
use types::VolumeId;

use super::Volumes;

/// The variables that would add to the flags for connections.
const IGNORED_VARIABLES: [&str; 4] = [
    "PG_QUORUM_TLS_CA",
    "PG_QUORUM_TLS_CERT",
    "PG_QUORUM_TLS_KEY",
    "PG_QUORUM_TOKEN",
];

/// The result of a command that has ended.
pub struct Outcome {
    pub is_success: bool,
    /// Null if it has printed none.
    pub json: Value,
    /// Its last error, or else its exit status.
    pub message: String,
}

impl Outcome {
    pub fn check(self) -> Result<(), Problem> {
        if self.is_success {
            Ok(())
        } else {
            Err(Problem::unavailable(self.message))
        }
    }
}

/// Waits for a command, which limits its own waits. It is killed if the call is canceled.
pub async fn run(command: Command) -> Result<Outcome, Problem> {
    let mut command = tokio::process::Command::from(command);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let program = command.as_std().get_program().display();
    let output = output.map_err(|error| Problem::unavailable(format!("cannot run {program}: {error}")))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    Ok(Outcome {
        is_success: output.status.success(),
        json: serde_json::from_slice(&output.stdout).unwrap_or_default(),
        message: match errors.rsplit_once("quorumctl: ") {
            Some((_, last)) => last.trim().to_owned(),
            None => format!("{program} has ended with {}", output.status),
        },
    })
}

impl Volumes {
    /// Begins a command that may change one volume, or else read all.
    pub(super) fn quorumctl(&self, volume: Option<VolumeId>) -> Result<Command, Problem> {
        let mut command = Command::new(&self.0.options.quorumctl);
        for name in IGNORED_VARIABLES {
            command.env_remove(name);
        }
        // A restore notes its progress there.
        command.env("XDG_CONFIG_HOME", self.0.options.data_dir.join("catalog"));
        self.0
            .keys
            .nodes
            .add_flags(command.arg("--json"), volume)
            .map_err(Problem::unavailable)?;
        Ok(command)
    }

    pub(super) fn with_archive_flags(&self, mut command: Command) -> Command {
        let options = &self.0.options;
        for (flag, file) in [
            ("--archive-credentials", &options.archive_credentials),
            ("--archive-key", &options.archive_key),
        ] {
            if let Some(file) = file {
                command.arg(flag).arg(file);
            }
        }
        command
    }
}
