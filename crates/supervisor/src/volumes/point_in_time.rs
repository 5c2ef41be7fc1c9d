//! Makes a volume with another one's content at an earlier time: a clone if the nodes reach back, else a restore.

use api::Problem;
use client::{ArchiveWatch, locate_volume};
use jiff::Timestamp;
use types::{VolumeId, VolumeName};

use super::Volumes;
use super::quorumctl::{Outcome, run};

const MAX_TIME_BYTES: usize = 100;
/// How long to wait for the first snapshot of a young volume.
const SNAPSHOT_TIMEOUT: &str = "2m";

/// Returns a moment of the past as RFC 3339, so that "10 minutes ago" is read only once.
pub fn resolve_time(text: &str) -> Result<String, Problem> {
    if text.len() > MAX_TIME_BYTES {
        return Err(Problem::invalid(format!(
            "invalid time: expected at most {MAX_TIME_BYTES} bytes"
        )));
    }
    let now = Timestamp::now().as_microsecond();
    let invalid = |why| Problem::invalid(format!("invalid time {text:?}: {why}"));
    match input::parse_time(text, now).map_err(invalid)? {
        ..0 => Err(invalid("it is before 1970")),
        time if time > now => Err(invalid("it is in the future")),
        time => Ok(Timestamp::from_microsecond(time)
            .map_err(Problem::invalid)?
            .to_string()),
    }
}

fn is_not_kept(outcome: &Outcome) -> bool {
    outcome.json["error"] == "not_kept"
}

impl Volumes {
    pub(super) async fn make_past(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        original: VolumeId,
        time: &str,
    ) -> Result<(), Problem> {
        let token = self.config(Some(volume))?.transport.token;
        let command = |verb, token_flag| {
            let mut command = self.quorumctl(Some(original))?;
            command.args(["volume", verb, "--name", &name.to_string(), "--time", time]);
            match &token {
                Some(token) => command.arg(token_flag).arg(token.path()),
                None => command.args(["--new-volume", &volume.to_string()]),
            };
            Ok::<_, Problem>(command)
        };
        let cloned = run(command("clone", "--clone-token")?).await?;
        if !is_not_kept(&cloned) {
            return cloned.check();
        }
        self.wait_for_archive(original, time).await?;
        let restored = run(self.with_archive_flags(command("restore", "--new-token")?)).await?;
        if is_not_kept(&restored) {
            return Err(Problem::invalid(format!(
                "cannot go back to {time}: {}",
                restored.message
            )));
        }
        restored.check()
    }

    /// Returns when the volume's archive has a snapshot.
    async fn wait_for_archive(&self, volume: VolumeId, time: &str) -> Result<(), Problem> {
        let located = locate_volume(&self.config(Some(volume))?)
            .await
            .map_err(Problem::unavailable)?;
        let Some(report) = ArchiveWatch::combine(located.members().map(|(_, status)| status)) else {
            return Err(Problem::invalid(format!(
                "cannot go back to {time}: the storage nodes do not keep that moment, and the database has no archive. To reach further from now on, start the nodes with --archive or a higher --database-backtrack-seconds"
            )));
        };
        if report.summary.snapshot_lsn.is_some() {
            return Ok(());
        }
        let mut command = self.quorumctl(Some(volume))?;
        command.args(["archive", "status", "--wait", SNAPSHOT_TIMEOUT]);
        // If the wait fails, the restore has the better message.
        run(self.with_archive_flags(command)).await.map(drop)
    }
}
