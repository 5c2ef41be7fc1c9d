//! The state of each copy of a volume.

use std::time::Duration;

use api::{CopyState, Problem, SegmentCopy, Storage};
use client::{LocatedVolume, SegmentStatus, is_complete_copy};
use quorum::segment::SegmentState;
use types::{SegmentMember, VolumeId, Way};

use super::Volumes;

/// How old a survey may be to be shown.
const MAX_AGE: Duration = Duration::from_secs(1);
/// How much log a complete copy may lack while a writer runs, because the members answer at different moments.
const MAX_LAG_BYTES: u64 = 16 << 20;

impl Volumes {
    /// Returns the state of a volume's copies. Opens no segment.
    ///
    /// # Errors
    /// `unavailable` if no member answers.
    pub async fn storage(&self, volume: VolumeId) -> Result<Storage, Problem> {
        let mut survey = self.survey(MAX_AGE).await?;
        if !survey.lists(volume) {
            survey = self.survey(Duration::ZERO).await?;
        }
        let Some(located) = survey.located.get(&volume) else {
            survey.check_answered()?;
            return Err(Problem::unavailable(format!(
                "no storage node reports volume {volume}"
            )));
        };
        let epochs = located.members().map(|(_, status)| status.started.number);
        let members = located.membership.all_members();
        let mut copies = Vec::from_iter(members.map(|member| copy(located, member)));
        copies.sort_by(|one, other| (&one.zone, &one.node).cmp(&(&other.zone, &other.node)));
        Ok(Storage {
            epoch: epochs.max().unwrap_or(0),
            has_write_quorum: located.has_write_quorum(),
            copies,
        })
    }

    /// Returns the size of the largest copy, as of the last survey. With shares, that is the largest copy of each, and one log.
    pub fn stored_bytes(&self, volume: VolumeId) -> Option<u64> {
        let survey = self.0.last_survey.lock().clone()?;
        let located = survey.located.get(&volume)?;
        if !located.membership.has_shares() {
            return located.members().map(|(_, status)| bytes(status)).max();
        }
        let log_bytes = located
            .members()
            .map(|(_, status)| status.counters.log_bytes)
            .max()?;
        Some(log_bytes + located.shares().iter().map(|share| share.bytes).sum::<u64>())
    }
}

fn bytes(status: &SegmentStatus) -> u64 {
    status.counters.log_bytes + status.counters.page_store_bytes
}

fn behind_bytes(located: &LocatedVolume, status: &SegmentStatus) -> u64 {
    let vdl = located.members().map(|(_, other)| other.vdl).max();
    vdl.filter(|_| status.scl.is_valid())
        .map_or(0, |vdl| vdl.bytes_since(status.scl))
}

fn copy(located: &LocatedVolume, member: &SegmentMember) -> SegmentCopy {
    let status = located.status(member.segment);
    let detail = match status {
        Some(status) if !status.message.is_empty() => Some(status.message.clone()),
        _ if member.way == Way::Leaves => Some("it is being replaced".to_owned()),
        Some(_) => None,
        None => {
            let report = located
                .reports
                .iter()
                .find(|report| report.address == member.address);
            report.and_then(|report| Some(format!("the node {}", report.outcome.as_ref().err()?)))
        }
    };
    SegmentCopy {
        node: member.node.to_string(),
        zone: member.az.to_string(),
        address: member.address.clone(),
        state: state(located, member),
        detail,
        bytes: status.map_or(0, bytes),
        behind_bytes: status.map_or(0, |status| behind_bytes(located, status)),
        progress: status
            .filter(|status| status.copy_bytes > 0)
            .map(|status| (status.copied_bytes as f64 / status.copy_bytes as f64).min(1.0)),
        share: located.membership.has_shares().then(|| member.share.to_string()),
        is_page_member: located.membership.is_page_member(member.segment),
    }
}

pub fn state(located: &LocatedVolume, member: &SegmentMember) -> CopyState {
    let Some(status) = located.status(member.segment) else {
        let has_answered = located.reports.iter().any(|report| {
            report.address == member.address
                && report
                    .status()
                    .is_some_and(|node| member.is_unnamed() || node.node == member.node)
        });
        return if has_answered {
            CopyState::Missing
        } else {
            CopyState::Unreachable
        };
    };
    let has_content = located.members().any(|(_, other)| other.base.is_some());
    let allowed_lag = if located.is_leased() { MAX_LAG_BYTES } else { 0 };
    if status.state.is_unusable() || status.state == SegmentState::ReadOnly || status.is_left_behind {
        CopyState::Damaged
    } else if has_content && !is_complete_copy(status) {
        CopyState::Healing
    } else if behind_bytes(located, status) > allowed_lag {
        CopyState::Behind
    } else if status.is_closed {
        CopyState::Closed
    } else {
        CopyState::Complete
    }
}
