//! Gets a later epoch for the writer that holds the volume.
//!
//! Segments that have promised an epoch to a contender accept nothing more from the writer, even if the contender dies
//! before it has the volume. So the writer takes all segments back as soon as the contender no longer counts as alive,
//! and continues with its own log.
//!
//! ```text
//!  contender's leases run out ─▶ promise on all ─▶ choose ─▶ the writer's own log? ─▶ start on all ─▶ Attachment
//!       commits go on                                              └─ no: the volume is the contender's
//! ```
//!
//! The chosen log contains what the writer has sent, at least up to the VDL. The rest is sent again under the new
//! epoch. A contender that is alive wins as in any takeover, or meets the writer's lease.

use std::time::{Duration, Instant};

use quorum::follow::Taker;

use super::lease::LeaseWatch;
use super::{News, OwnFiles, TakeError, TakeRequest, Taken, Taking};
use crate::{Attachment, ClientConfig, Fenced, Transport};

/// How long to wait for the nodes. A writer has nothing else to do.
const PATIENCE: Duration = Duration::from_hours(24 * 365);
/// How long to pause between two attempts if the first one met a contender or a contradiction.
const PAUSE: Duration = Duration::from_secs(1);

/// Renews the epoch of `current`. Only its writer may call this, and it must append nothing under the new epoch before
/// this returns. If the call is abandoned halfway, the old epoch may be over nevertheless.
///
/// `progress` receives log messages about what the call is waiting for.
///
/// # Errors
/// If another compute has taken the volume, or it has become a follower.
pub async fn renew_volume(
    current: &Attachment,
    transport: &Transport,
    progress: &dyn Fn(&str),
) -> Result<Attachment, Fenced> {
    let members = &current.membership.members;
    let config = ClientConfig {
        nodes: members.iter().map(|member| member.address.clone()).collect(),
        volume: Some(current.volume),
        transport: transport.clone(),
    };
    let mut taking = Taking {
        config: &config,
        request: TakeRequest {
            owner: current.owner.clone(),
            last_held_epoch: current.epoch.number,
            force: false,
            expected_system_identifier: None,
            files: OwnFiles::Cache,
        },
        taker: Taker::Server,
        renews: Some(current),
        progress,
        began: Instant::now(),
        deadline: Instant::now() + PATIENCE,
        news: News::default(),
        lease: LeaseWatch::default(),
        seen_number: current.epoch.number,
        told: None,
        attempts: 0,
    };
    loop {
        let problem = match taking.run().await {
            Ok(Taken::Ready(ready)) => return Ok(ready.attachment),
            Ok(Taken::Empty(_)) => "the nodes report that the volume is empty".to_owned(),
            Err(TakeError::Superseded { by }) => return Err(by),
            Err(TakeError::Role(_)) => {
                return Err(Fenced {
                    epoch: taking.seen_number,
                    owner: None,
                });
            }
            // A contender that is alive but does not have the volume yet may still fail.
            Err(error) => error.to_string(),
        };
        taking.report("the epoch cannot be renewed yet", &[problem]);
        tokio::time::sleep(PAUSE).await;
    }
}
