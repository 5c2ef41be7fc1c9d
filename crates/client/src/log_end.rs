//! Finds the end of all that may have been acknowledged, without taking the volume.
//!
//! Segments learn the VDL only with the writer's next message. So a writer that has died may have acknowledged commits above the
//! VDL that they know. A write quorum has these commits, and so the longest log of any read quorum does.

use std::time::{Duration, Instant};

use types::Lsn;

use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{Attachment, ClientConfig, ObserveError, observe_volume};

/// How long to wait for a writer to report that the end of the log is durable, and how often to check.
const WRITER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

/// The end of a volume's log.
#[derive(Clone, Debug)]
pub struct LogEnd {
    /// With the highest VDL that the segments know.
    pub volume: Attachment,
    /// After all commits that were acknowledged before the call. It is that VDL if a writer has reported it in time.
    pub lsn: Lsn,
}

impl LogEnd {
    /// Returns a message for the user if a copy that ends at the VDL may lack commits.
    pub fn warning(&self) -> Option<String> {
        (self.lsn > self.volume.vdl).then(|| format!(
            "the log from {} to {} may have acknowledged commits, but a standby gets it only when a writer has confirmed it. \
             Start the volume's server (after quorumctl volume rebuild, if three nodes are lost), or use quorumctl volume \
             export without --standby",
            self.volume.vdl, self.lsn
        ))
    }
}

/// Finds the end of the log of `volume`, which is a result of [`observe_volume`].
///
/// # Errors
/// See [`ObserveError`].
pub async fn observe_log_end(config: &ClientConfig, mut volume: Attachment) -> Result<LogEnd, ObserveError> {
    let mut end = longest_log(config, &volume).await?;
    let deadline = Instant::now() + WRITER_TIMEOUT;
    while volume.vdl < end && Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
        let epoch = volume.epoch;
        volume = observe_volume(config).await?;
        if volume.epoch != epoch {
            end = longest_log(config, &volume).await?;
        }
    }
    Ok(LogEnd {
        lsn: end.max(volume.vdl),
        volume,
    })
}

/// Returns the highest SCL under the volume's epoch. The tails of earlier epochs have been cut, or will be.
async fn longest_log(config: &ClientConfig, volume: &Attachment) -> Result<Lsn, ObserveError> {
    let located = locate(config, None, None, WaitFor::Most)
        .await
        .map_err(ObserveError::NotFound)?;
    // A damaged segment may have lost the end of its log.
    let is_witness = |segment| {
        located
            .status(segment)
            .is_some_and(|status| status.membership.is_some() && !status.state.is_unusable())
    };
    if !volume.quorum().is_read_quorum(is_witness) {
        let mut problems = located.describe();
        problems.push(format!(
            "The log after {0} may have acknowledged commits. To do without them, export with --lsn {0}",
            volume.vdl
        ));
        return Err(ObserveError::NoReadQuorum(problems));
    }
    let of_epoch = located
        .members()
        .filter(|(_, status)| status.started == volume.epoch);
    Ok(of_epoch.map(|(_, status)| status.scl).fold(volume.vdl, Lsn::max))
}
