//! Deletes a volume on all nodes that keep a segment of it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use types::{Owner, SegmentMember, VolumeId};

use crate::{
    ClientConfig, ConfigError, LocateError, NodeAdmin, NodeReport, highest_membership, locate_volume, probe,
};

/// How long to wait beyond the end of a lease, which the nodes report in whole milliseconds.
const LEASE_MARGIN: Duration = Duration::from_millis(50);

/// Why nothing was deleted.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DeleteError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Locate(#[from] LocateError),
    #[error("the volume is in use by {0}; stop that server first")]
    OwnerAlive(Owner),
}

/// The outcome of a deletion.
#[derive(Clone, Debug, Default)]
pub struct Deleted {
    pub segments: usize,
    /// A line for each node that may still have a segment. Repeating the call deletes these.
    pub remaining: Vec<String>,
}

/// Deletes all segments of a volume, including those that are not members. If a lease has not ended, this waits to see
/// whether it is renewed. A follower's lease is that of its relay, and does not count.
///
/// # Errors
/// See [`DeleteError`].
pub async fn delete_volume(config: &ClientConfig, volume: VolumeId) -> Result<Deleted, DeleteError> {
    let mut config = ClientConfig {
        volume: Some(volume),
        ..config.clone()
    };
    let located = locate_volume(&config).await;
    if let Ok(located) = &located {
        config.nodes = located
            .reports
            .iter()
            .map(|report| report.address.clone())
            .collect();
    }
    let is_follower = located
        .as_ref()
        .is_ok_and(|located| located.membership.source().is_some());
    let reports = match is_follower {
        true => probe(&config).await?,
        false => probe_after_leases(&config).await?,
    };
    if let Some((_, owner)) = longest_lease(&reports).filter(|_| !is_follower) {
        return Err(DeleteError::OwnerAlive(owner.clone()));
    }
    let mut places = BTreeMap::new();
    for report in &reports {
        for status in report
            .segments()
            .iter()
            .filter(|status| status.volume == Some(volume))
        {
            places.insert(
                status.segment,
                (
                    &report.address,
                    NodeAdmin::new(&report.address, &config.transport)?,
                ),
            );
        }
    }
    // Segments that are too damaged to report a membership are deleted as well.
    if places.is_empty() {
        located?;
    }
    let mut deleted = Deleted::default();
    let answers = join_all(
        places
            .iter()
            .map(|(segment, (_, admin))| admin.delete_segment(volume, *segment)),
    )
    .await;
    for ((address, _), answer) in places.values().zip(answers) {
        match answer {
            Ok(()) => deleted.segments += 1,
            Err(error) => deleted.remaining.push(format!("{address} {error}")),
        }
    }
    let membership = highest_membership(reports.iter().flat_map(NodeReport::segments));
    let members = membership.iter().flat_map(|membership| membership.all_members());
    let missing = members.filter(|member| !places.contains_key(&member.segment));
    deleted
        .remaining
        .extend(missing.filter_map(|member| silence_of(member, &reports)));
    Ok(deleted)
}

/// Returns the writer of the configured volume, if it still renews its lease.
///
/// # Errors
/// If an address is invalid.
pub async fn running_writer(config: &ClientConfig) -> Result<Option<Owner>, ConfigError> {
    let reports = probe_after_leases(config).await?;
    Ok(longest_lease(&reports).map(|(_, owner)| owner.clone()))
}

/// Asks the nodes at a time when the lease of a dead writer has expired.
async fn probe_after_leases(config: &ClientConfig) -> Result<Vec<NodeReport>, ConfigError> {
    let reports = probe(config).await?;
    let Some((remaining, _)) = longest_lease(&reports) else {
        return Ok(reports);
    };
    tokio::time::sleep(remaining + LEASE_MARGIN).await;
    probe(config).await
}

fn longest_lease(reports: &[NodeReport]) -> Option<(Duration, &Owner)> {
    let segments = reports.iter().flat_map(NodeReport::segments);
    let longest = segments
        .filter(|status| !status.lease_remaining.is_zero())
        .max_by_key(|status| status.lease_remaining)?;
    Some((longest.lease_remaining, longest.owner.as_ref()?))
}

fn silence_of(member: &SegmentMember, reports: &[NodeReport]) -> Option<String> {
    let report = reports.iter().find(|report| report.address == member.address)?;
    Some(format!(
        "{} ({}) {}",
        member.node,
        member.address,
        report.outcome.as_ref().err()?
    ))
}
