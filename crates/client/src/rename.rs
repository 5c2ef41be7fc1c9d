//! Renames a volume. Each segment keeps the last renaming that it has received, and the greatest one counts.

use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use quorum::QuorumSet;
use types::{NodeName, Renaming, SegmentId, VolumeName};

use crate::{ConfigError, LocatedVolume, NodeAdmin, SegmentStatus, Transport};

/// A name that a write quorum has persisted.
#[derive(Clone, Debug)]
pub struct Renamed {
    pub former_name: Option<VolumeName>,
    /// The members that lack it. The volume's writer or a repeated call passes it on.
    pub remaining: Vec<NodeName>,
}

/// Why a rename has not been completed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RenameError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("a rename needs four of the volume's six segments; nothing was changed:\n{}", .0.join("\n"))]
    TooFewAnswers(Vec<String>),
    #[error("fewer than four segments have taken the new name, so either name may apply until the rename is repeated:\n{}", .0.join("\n"))]
    Incomplete(Vec<String>),
}

/// Returns the name of the volume that these segments belong to.
pub fn current_name<'a>(segments: impl IntoIterator<Item = &'a SegmentStatus>) -> Option<&'a VolumeName> {
    let names = segments
        .into_iter()
        .map(|status| (&status.renaming, &status.volume_name));
    names.max()?.1.as_ref()
}

/// Returns the last renaming of the volume that these segments belong to.
pub fn last_renaming<'a>(segments: impl IntoIterator<Item = &'a SegmentStatus>) -> Option<&'a Renaming> {
    segments
        .into_iter()
        .filter_map(|status| status.renaming.as_ref())
        .max()
}

/// Gives a volume a name, without checking that it is free. The call may be repeated.
///
/// # Errors
/// See [`RenameError`].
pub async fn rename_volume(
    located: &LocatedVolume,
    name: &VolumeName,
    transport: &Transport,
) -> Result<Renamed, RenameError> {
    let quorum = QuorumSet::of(&located.membership);
    if !quorum.is_write_quorum(|segment| located.status(segment).is_some()) {
        return Err(RenameError::TooFewAnswers(located.describe()));
    }
    let renaming = &next_renaming(located, name);
    let mut calls = Vec::new();
    for (address, status) in located.holders() {
        let admin = NodeAdmin::new(address, transport)?;
        calls.push(async move {
            (
                status,
                admin.rename(located.volume, status.segment, renaming).await,
            )
        });
    }
    let (mut renamed, mut problems) = (Vec::<SegmentId>::new(), Vec::new());
    for (status, outcome) in join_all(calls).await {
        match outcome {
            Ok(()) => renamed.push(status.segment),
            Err(error) => problems.push(format!("{} {error}", status.node)),
        }
    }
    if !quorum.is_write_quorum(|segment| renamed.contains(&segment)) {
        return Err(RenameError::Incomplete(problems));
    }
    let remaining = located
        .membership
        .all_members()
        .filter(|member| !renamed.contains(&member.segment));
    Ok(Renamed {
        former_name: renaming.former_name.clone(),
        remaining: remaining.map(|member| member.node.clone()).collect(),
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "it only outranks a failed rename on nodes that are down"
)]
fn next_renaming(located: &LocatedVolume, name: &VolumeName) -> Renaming {
    let last = last_renaming(located.segments());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Renaming {
        revision: last
            .map_or(0, |last| last.revision.saturating_add(1))
            .max(now.as_secs()),
        name: name.clone(),
        former_name: match last {
            Some(last) if last.name == *name => last.former_name.clone(),
            _ => located.name().cloned(),
        },
    }
}
