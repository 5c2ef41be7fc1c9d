//! Makes sure that the old volume is at rest, so that its export has every acknowledged commit.

use anyhow::{Result, bail, ensure};
use client::{ClientConfig, locate_volume, observe_volume, running_writer};
use quorum::QuorumSet;
use quorum::segment::SegmentState;
use types::Lsn;

/// Returns the end of a volume that has no writer.
///
/// A writer that crashed may have acknowledged commits above the VDL that the segments know. Every read quorum then has a
/// segment whose log is longer than that VDL.
pub async fn final_lsn(config: &ClientConfig) -> Result<Lsn> {
    // A slow member may have missed the end of a lease, and waiting for that would add to the downtime.
    let volume = locate_volume(config).await?;
    let has_no_lease = |segment| {
        let mut members = volume.members();
        members.any(|(_, status)| status.segment == segment && status.lease_remaining.is_zero())
    };
    if !QuorumSet::of(&volume.membership).is_write_quorum(has_no_lease)
        && let Some(writer) = running_writer(config).await?
    {
        bail!(
            "the old volume is in use by {writer}: stop its replicas, which would take over, and then its writer"
        );
    }
    let vdl = observe_volume(config).await?.vdl;
    let volume = locate_volume(config).await?;
    let is_sound = |segment| {
        volume.members().any(|(_, status)| {
            status.segment == segment
                && !status.state.is_unusable()
                && status.state != SegmentState::Unassigned
        })
    };
    ensure!(
        QuorumSet::of(&volume.membership).is_read_quorum(is_sound),
        "too few segments of the old volume answer"
    );
    ensure!(
        volume.members().all(|(_, status)| status.scl <= vdl),
        "the old volume's server was not shut down cleanly: start it once more, and stop it"
    );
    Ok(vdl)
}
