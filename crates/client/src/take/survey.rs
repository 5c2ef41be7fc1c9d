//! Finds the members of the volume, and the addresses at which they answer.

use std::collections::BTreeMap;
use std::time::Duration;

use quorum::QuorumSet;
use quorum::segment::SegmentState;
use quorum::writer::{
    HistoryNeed, Obstacle, RECENT_EPOCHS, Tenure, Testimony, number_to_pass, shorten_history, tenure,
};
use types::{Base, ComputeId, History, HistoryEntry, Lsn, Membership, Owner, SegmentId, VolumeId};

use super::{TakeError, TakeRequest};
use crate::channel::NodeClient;
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{Attachment, ClientConfig, Fenced, LocateError, LocatedVolume, NodeReport, SegmentStatus};

/// The members of a volume, and what each of them answered.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub volume: VolumeId,
    /// As the segments know it.
    pub membership: Membership,
    /// The voters.
    found: BTreeMap<SegmentId, Found>,
    /// They take no part in a takeover.
    page_members: BTreeMap<SegmentId, Found>,
}

#[derive(Clone, Debug)]
struct Found {
    node: NodeClient,
    /// `None` if there was no answer, or the node did not answer as this segment.
    status: Option<Box<SegmentStatus>>,
    problem: Option<String>,
}

/// A volume's content, as far as its segments report it before any promise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Content {
    pub base: Base,
    /// The furthest end of any log that grew from the base. It may not be durable.
    pub end: Lsn,
    /// The log is durable at least up to here.
    pub vdl: Lsn,
}

/// How to count segments that do not answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SilentSegments {
    MayHaveStarted,
    Ignored,
}

pub(super) enum Survey {
    /// A write quorum can vote.
    Voters(Box<Roster>),
    /// The problem with each node.
    TooFew(Vec<String>),
}

/// Locates the volume, and checks whether enough of its members can vote.
pub(super) async fn survey(
    config: &ClientConfig,
    expected_system_identifier: Option<u64>,
    told: Option<&Membership>,
) -> Result<Survey, TakeError> {
    let located = match locate(config, expected_system_identifier, told, WaitFor::Most).await {
        Ok(located) => located,
        Err(LocateError::TooFewAnswers(problems)) => return Ok(Survey::TooFew(problems)),
        Err(LocateError::Config(error)) => return Err(error.into()),
        Err(LocateError::NoVolume) => return Err(TakeError::NoVolume { unfinished: None }),
        Err(error @ (LocateError::OtherVolume { .. } | LocateError::SeveralVolumes(_))) => {
            return Err(TakeError::WhichVolume(error));
        }
    };
    let (volume, roster) = (located.volume, Roster::of(&located));
    if let Some(expected) = expected_system_identifier
        && let Some(found) = roster.system_identifier()
        && found != expected
    {
        return Err(TakeError::OtherCluster {
            volume,
            expected,
            found,
            pg_major: roster.voters().find_map(|status| Some(status.facts?.pg_major)),
        });
    }
    if located.is_unfinished() {
        return Err(TakeError::NoVolume {
            unfinished: Some(volume),
        });
    }
    if QuorumSet::of(&roster.membership).is_write_quorum(|segment| roster.can_vote(segment)) {
        return Ok(Survey::Voters(Box::new(roster)));
    }
    Ok(Survey::TooFew(roster.describe_all()))
}

impl Found {
    fn of(node: NodeClient, report: &NodeReport, segment: SegmentId) -> Found {
        let status = report.segment(segment);
        let problem = match (&report.outcome, status) {
            (Err(error), _) => Some(error.to_string()),
            (Ok(_), None) => Some(format!(
                "does not vote: it does not keep segment {segment} (a new or emptied directory)"
            )),
            (Ok(_), Some(status)) if status.state == SegmentState::Unassigned => {
                Some("does not vote: it has not been made a member of the volume".to_owned())
            }
            (Ok(_), Some(status)) if status.state == SegmentState::Damaged => {
                Some(format!("does not vote: damaged: {}", status.message))
            }
            (Ok(_), Some(status)) if status.state == SegmentState::TooNew => {
                Some(format!("does not vote: {}", status.message))
            }
            (Ok(_), Some(_)) => None,
        };
        Found {
            node,
            status: status.cloned().map(Box::new),
            problem,
        }
    }
}

impl Roster {
    pub fn of(located: &LocatedVolume) -> Roster {
        let found = located.membership.all_members().filter_map(|member| {
            let (node, report) = located.place_of(member)?;
            Some((member.segment, Found::of(node.clone(), report, member.segment)))
        });
        let (found, page_members) = found.partition(|(segment, _)| located.membership.is_voter(*segment));
        Roster {
            volume: located.volume,
            membership: located.membership.clone(),
            found,
            page_members,
        }
    }

    pub fn node(&self, segment: SegmentId) -> Option<&NodeClient> {
        self.any_member(segment).map(|found| &found.node)
    }

    fn any_member(&self, segment: SegmentId) -> Option<&Found> {
        self.found.get(&segment).or(self.page_members.get(&segment))
    }

    pub fn segments(&self) -> impl Iterator<Item = (SegmentId, &NodeClient)> {
        self.found.iter().map(|(&segment, found)| (segment, &found.node))
    }

    pub fn can_vote(&self, segment: SegmentId) -> bool {
        self.found
            .get(&segment)
            .is_some_and(|found| found.problem.is_none())
    }

    fn voter(&self, segment: SegmentId) -> Option<&SegmentStatus> {
        let found = self.found.get(&segment).filter(|found| found.problem.is_none())?;
        found.status.as_deref()
    }

    fn voters(&self) -> impl Iterator<Item = &SegmentStatus> {
        self.found
            .values()
            .filter(|found| found.problem.is_none())
            .filter_map(|found| found.status.as_deref())
    }

    /// Returns `None` as long as no Start can have reached a write quorum. The volume is then empty, whatever single
    /// segments have. The rule is that of [`quorum::writer::Takeover::promise_verdict`].
    pub fn content(&self) -> Option<Content> {
        let has_log = |status: &&SegmentStatus| !status.history.is_empty();
        let base = self
            .voters()
            .filter(has_log)
            .max_by_key(|status| (status.started, status.scl))?
            .base?;
        let may_have_it = |segment| {
            let found: Option<&Found> = self.found.get(&segment);
            found
                .filter(|found| found.problem.is_none())
                .and_then(|found| found.status.as_deref())
                .is_none_or(|status| status.base == Some(base))
        };
        if self.membership.version == 1 && !QuorumSet::of(&self.membership).is_write_quorum(may_have_it) {
            return None;
        }
        let logs = || self.voters().filter(|status| status.base == Some(base));
        let furthest = |lsns: &mut dyn Iterator<Item = Lsn>| lsns.max().unwrap_or_default().max(base.lsn);
        Some(Content {
            base,
            end: furthest(&mut logs().map(|status| status.scl)),
            vdl: furthest(&mut logs().map(|status| status.vdl)),
        })
    }

    fn system_identifier(&self) -> Option<u64> {
        self.voters().find_map(|status| status.system_identifier)
    }

    /// Returns the history without the entries that no member needs, if that is worth it.
    pub fn shortened(&self, history: &History) -> Option<History> {
        let needs = self.membership.all_members().map(|member| {
            let found = self
                .any_member(member.segment)
                .filter(|found| found.problem.is_none())?;
            let status = found.status.as_deref()?;
            Some(HistoryNeed {
                history: &status.history,
                from: status.history_needed_from?,
                vdl: status.vdl,
            })
        });
        shorten_history(self.volume, history, needs, RECENT_EPOCHS)
    }

    /// Returns the epoch number that the next attempt must exceed.
    pub fn number_to_pass(&self) -> u64 {
        let promised: Vec<u64> = self.voters().map(|status| status.promised.number).collect();
        number_to_pass(promised.into_iter())
    }

    /// Returns another owner, with its longest lease, if such leases leave no write quorum. A contender that reached
    /// fewer segments and died does not block anything.
    pub fn living_owner(&self, compute: ComputeId) -> Option<(Owner, Duration)> {
        let is_free = |segment| {
            self.voter(segment)
                .is_some_and(|status| lease_of_other(status, compute).is_none())
        };
        if QuorumSet::of(&self.membership).is_write_quorum(is_free) {
            return None;
        }
        self.longest_lease(compute)
    }

    /// Returns another owner that counts as alive on any segment, with the longest of its leases.
    pub fn longest_lease(&self, compute: ComputeId) -> Option<(Owner, Duration)> {
        self.voters()
            .filter_map(|status| lease_of_other(status, compute))
            .max_by_key(|(_, remaining)| *remaining)
    }

    /// Returns the first epoch that has written after that of `current`, according to a log's history.
    pub fn writer_after(&self, current: &Attachment, history: &History) -> Fenced {
        let is_later = |entry: &&HistoryEntry| entry.epoch > current.epoch;
        let later = history.entries().iter().find(is_later);
        let epoch = later.map_or(current.epoch, |entry| entry.epoch);
        let mut holders = self.voters().filter_map(|status| status.holder.as_ref());
        Fenced {
            epoch: epoch.number,
            owner: holders
                .find(|holder| holder.epoch == epoch)
                .map(|holder| holder.owner.clone()),
        }
    }

    /// Whether another owner can have held the volume since the requester did.
    pub fn tenure(&self, request: &TakeRequest, silent: SilentSegments) -> Tenure {
        let quorum = QuorumSet::of(&self.membership);
        let (compute, last_held) = (request.owner.compute, request.last_held_epoch);
        tenure(&quorum, compute, last_held, |segment| {
            match (self.voter(segment), silent) {
                (Some(status), _) => Testimony::Holder(status.holder.as_ref()),
                (None, SilentSegments::MayHaveStarted) => Testimony::Silent,
                (None, SilentSegments::Ignored) => Testimony::Ignored,
            }
        })
    }

    /// Returns the membership with the addresses at which the members answer. Silent members may still be at their
    /// known addresses.
    pub fn reachable_membership(&self) -> Membership {
        let mut membership = self.membership.clone();
        for (&segment, found) in self.found.iter().chain(&self.page_members) {
            if let Some(status) = &found.status {
                membership.found(segment, &status.az, &found.node.address);
            }
        }
        if membership != self.membership {
            membership.address_revision = membership.address_revision.saturating_add(1);
        }
        membership
    }

    /// Returns a line for each member that has an obstacle.
    pub fn describe(&self, obstacles: &[(SegmentId, Obstacle)]) -> Vec<String> {
        let text = |obstacle: &Obstacle| match obstacle {
            Obstacle::Refused(refused) => format!("refused: {refused}"),
            Obstacle::Unreachable(message) => message.clone(),
        };
        obstacles
            .iter()
            .map(|(segment, obstacle)| format!("{} {}", self.name(*segment), text(obstacle)))
            .collect()
    }

    fn describe_all(&self) -> Vec<String> {
        self.membership
            .members
            .iter()
            .filter_map(|member| {
                let found = self.found.get(&member.segment)?;
                let text = found.problem.as_deref().unwrap_or("is ready");
                Some(format!("{} {text}", self.name(member.segment)))
            })
            .collect()
    }

    pub fn name(&self, segment: SegmentId) -> String {
        let name = self
            .membership
            .member(segment)
            .map_or_else(|| segment.to_string(), |member| member.node.to_string());
        match self.node(segment) {
            Some(node) => format!("{name} ({})", node.address),
            None => name,
        }
    }
}

fn lease_of_other(status: &SegmentStatus, compute: ComputeId) -> Option<(Owner, Duration)> {
    let owner = status.owner.clone()?;
    let is_other = owner.compute != compute && !status.lease_remaining.is_zero();
    is_other.then_some((owner, status.lease_remaining))
}
