//! Reads a volume without taking it, under the epoch that its writer has started, or had started when it stopped.

use quorum::QuorumSet;
use types::{ComputeId, Lsn, Owner, Way};

use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{Attachment, ClientConfig, ConfigError, LocateError, SegmentStatus};

/// Why a volume cannot be read.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ObserveError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    NotFound(LocateError),
    /// What each node reported.
    #[error("too few storage nodes answered to determine where the volume ends:\n{}", .0.join("\n"))]
    NoReadQuorum(Vec<String>),
    #[error("no storage node can hold a read point at {lsn}:\n{}", .failures.join("\n"))]
    NotHeld { lsn: Lsn, failures: Vec<String> },
}

/// Returns what is needed to read another compute's volume, at the highest VDL that its segments know.
///
/// The segments that answer must be a read quorum. Every write quorum has a member in it, so the epoch is the latest
/// one, and the VDL lacks at most what was acknowledged a moment ago.
///
/// # Errors
/// See [`ObserveError`].
pub async fn observe_volume(config: &ClientConfig) -> Result<Attachment, ObserveError> {
    let located = locate(config, None, None, WaitFor::Most)
        .await
        .map_err(|error| match error {
            LocateError::TooFewAnswers(problems) => ObserveError::NoReadQuorum(problems),
            error => ObserveError::NotFound(error),
        })?;
    let few = || ObserveError::NoReadQuorum(located.describe());
    // A segment that cannot be opened knows nothing.
    let members: Vec<(&str, &SegmentStatus)> = located
        .members()
        .filter(|(_, status)| status.membership.is_some())
        .collect();
    let (_, latest) = members
        .iter()
        .filter(|(_, status)| can_be_held(status, &members))
        .max_by_key(|(_, status)| (status.started, status.vdl))
        .ok_or_else(few)?;
    let (facts, base) = latest.facts.zip(latest.base).ok_or_else(few)?;
    let (volume, mut membership) = (located.volume, located.membership.clone());
    let is_enough = QuorumSet::of(&membership)
        .is_read_quorum(|segment| members.iter().any(|(_, status)| status.segment == segment));
    if !is_enough {
        return Err(few());
    }
    for member in membership.all_members_mut() {
        if let Some((address, _)) = located
            .holders()
            .find(|(_, status)| status.segment == member.segment && status.membership.is_some())
        {
            address.clone_into(&mut member.address);
        }
    }
    Ok(Attachment {
        volume,
        membership,
        epoch: latest.started,
        history: latest.history.clone(),
        facts,
        base,
        vdl: latest.vdl,
        owner: latest.owner.clone().unwrap_or_else(nobody),
    })
}

/// Whether a write quorum can have started the epoch that this segment reports, counting silent and joining segments
/// as if they had. Otherwise the epoch is left over from a failed attempt. A VDL above the end of every log is wrong.
fn can_be_held(status: &SegmentStatus, members: &[(&str, &SegmentStatus)]) -> bool {
    let Some(membership) = &status.membership else {
        return false;
    };
    let has_or_may_have = |segment| {
        let answer = members.iter().find(|(_, other)| other.segment == segment);
        let joins = membership
            .member(segment)
            .is_some_and(|member| member.way == Way::Joins);
        joins || answer.is_none_or(|(_, other)| other.started >= status.started)
    };
    QuorumSet::of(membership).is_write_quorum(has_or_may_have)
        && members.iter().any(|(_, other)| other.scl >= status.vdl)
}

fn nobody() -> Owner {
    Owner {
        compute: ComputeId(uuid::Uuid::nil()),
        description: "nobody".to_owned(),
    }
}
