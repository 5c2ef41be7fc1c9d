//! Chooses the LSN of an export, and holds it at the nodes.
//!
//! Segments learn the VDL only with the writer's next message. So a writer that has died may have acknowledged commits above the
//! VDL that they know. A write quorum has these commits, and so the longest log of any read quorum does.

use std::time::{Duration, Instant};

use client::{Attachment, ClientConfig, HeldReadPoint, ObserveError, locate_volume, observe_volume};
use types::Lsn;

use super::ExportRequest;

/// How many times to try to hold the end of a volume while its writer keeps writing.
const HOLD_ATTEMPTS: u32 = 5;
/// How long to wait for a writer to report that the end of the log is durable, and how often to check.
const WRITER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

/// Returns a view of the volume whose VDL is the LSN to export, and holds that LSN at the nodes.
pub async fn hold(
    config: &ClientConfig,
    request: &ExportRequest,
) -> Result<(Attachment, HeldReadPoint), ObserveError> {
    let mut attempt = 1;
    loop {
        let (mut attachment, lsn) = choose(config, request).await?;
        let durable = std::mem::replace(&mut attachment.vdl, lsn);
        match HeldReadPoint::hold(&attachment, lsn, &config.transport).await {
            Err(ObserveError::NotHeld { lsn, mut failures }) if lsn > durable => {
                failures.push(format!(
                    "The log after {durable} may have acknowledged commits, and reading it takes a writer's token. \
                     To export without them, add --lsn {durable}"
                ));
                return Err(ObserveError::NotHeld { lsn, failures });
            }
            // The nodes may have moved on in the meantime.
            Err(ObserveError::NotHeld { .. }) if request.lsn.is_none() && attempt < HOLD_ATTEMPTS => {
                attempt += 1
            }
            Err(error) => return Err(error),
            Ok(held) => {
                if lsn > durable {
                    // The other members would wait for log that never comes.
                    attachment.membership.members = held.members().cloned().collect();
                }
                return Ok((attachment, held));
            }
        }
    }
}

async fn choose(config: &ClientConfig, request: &ExportRequest) -> Result<(Attachment, Lsn), ObserveError> {
    let volume = observe_volume(config).await?;
    let durable = volume.vdl;
    match request.lsn {
        Some(lsn) if lsn > durable => {
            let failures = vec![format!("the volume ends at {durable}")];
            Err(ObserveError::NotHeld { lsn, failures })
        }
        Some(lsn) => Ok((volume, lsn)),
        // A standby follows the next writer, which may cut what is not durable.
        None if request.standby.is_some() => Ok((volume, durable)),
        None => after_all_commits(config, volume).await,
    }
}

/// Returns an LSN after all commits that were acknowledged before the call. It is a durable one if a writer reports one in time.
async fn after_all_commits(
    config: &ClientConfig,
    mut volume: Attachment,
) -> Result<(Attachment, Lsn), ObserveError> {
    let deadline = Instant::now() + WRITER_TIMEOUT;
    let mut end = longest_log(config, &volume).await?;
    while volume.vdl < end && Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
        let epoch = volume.epoch;
        volume = observe_volume(config).await?;
        if volume.epoch != epoch {
            end = longest_log(config, &volume).await?;
        }
    }
    let lsn = end.max(volume.vdl);
    Ok((volume, lsn))
}

/// Returns the highest SCL under the volume's epoch. The tails of earlier epochs have been cut, or will be.
async fn longest_log(config: &ClientConfig, volume: &Attachment) -> Result<Lsn, ObserveError> {
    let located = locate_volume(config).await.map_err(ObserveError::NotFound)?;
    let has_answered = |segment| {
        located
            .status(segment)
            .is_some_and(|status| status.membership.is_some())
    };
    if !volume.quorum().is_read_quorum(has_answered) {
        return Err(ObserveError::NoReadQuorum(vec![
            "a node has stopped answering".to_owned(),
        ]));
    }
    let of_epoch = located
        .members()
        .filter(|(_, status)| status.started == volume.epoch);
    Ok(of_epoch.map(|(_, status)| status.scl).fold(volume.vdl, Lsn::max))
}
