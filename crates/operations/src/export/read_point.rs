//! Chooses the LSN of an export, and holds it at the nodes.

use client::{Attachment, ClientConfig, HeldReadPoint, ObserveError, observe_log_end, observe_volume};
use types::Lsn;

use super::ExportRequest;

/// How many times to try to hold the end of a volume while its writer keeps writing.
const HOLD_ATTEMPTS: u32 = 5;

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
                if lsn > durable || attachment.membership.has_shares() {
                    // The other members would wait for log that never comes, or may give up pages in a split.
                    attachment.membership = held.among(&attachment.membership);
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
        None => {
            let end = observe_log_end(config, volume).await?;
            // A standby follows the next writer, which may cut what is not durable.
            if let Some(warning) = end.warning().filter(|_| request.standby.is_some()) {
                let failures = vec![format!(
                    "{warning}. For a standby that lacks it until then, add --lsn {}",
                    end.volume.vdl
                )];
                return Err(ObserveError::NotHeld {
                    lsn: end.lsn,
                    failures,
                });
            }
            Ok((end.volume, end.lsn))
        }
    }
}
