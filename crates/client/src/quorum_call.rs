//! Sends one request to all members of a volume, and waits for a quorum of answers.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::v1;
use quorum::{QuorumSet, Refusal, RequestContext};
use types::{Epoch, Membership, SegmentId, VolumeId};

use crate::channel::NodeClient;
use crate::{Attachment, CallError, ConfigError, LocatedVolume, Timeouts, Transport};

/// How long to pause before asking a segment again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long to wait for each further answer if none of a quorum's answers is enough.
const GRACE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(crate) enum Quorum {
    Read,
    Write,
}

/// The connections to a volume's segments, in the order of the members.
pub(crate) struct Members {
    volume: VolumeId,
    epoch: Epoch,
    membership: Membership,
    nodes: Vec<NodeClient>,
    timeouts: Timeouts,
}

impl Members {
    pub fn connect(attachment: &Attachment, transport: &Transport) -> Result<Members, ConfigError> {
        let members = attachment.membership.members.iter();
        let nodes = members.map(|member| NodeClient::new(&member.address, transport));
        Ok(Members {
            volume: attachment.volume,
            epoch: attachment.epoch,
            membership: attachment.membership.clone(),
            nodes: nodes.collect::<Result<_, _>>()?,
            timeouts: transport.timeouts,
        })
    }

    /// Uses the connections of a search, for requests without an epoch.
    pub fn of(located: &LocatedVolume, transport: &Transport) -> Result<Members, ConfigError> {
        let nodes = located
            .membership
            .members
            .iter()
            .map(|member| match located.place_of(member) {
                Some((node, _)) => Ok(node.clone()),
                None => NodeClient::new(&member.address, transport),
            });
        Ok(Members {
            volume: located.volume,
            epoch: Epoch::NONE,
            membership: located.membership.clone(),
            nodes: nodes.collect::<Result<_, _>>()?,
            timeouts: transport.timeouts,
        })
    }

    fn context(&self, segment: SegmentId) -> RequestContext {
        RequestContext {
            volume: self.volume,
            epoch: self.epoch,
            membership_version: self.membership.version,
            segment,
        }
    }

    /// Calls all segments, and returns the answers of at least a quorum, or else the failures. The other segments get a moment
    /// longer only if none of these answers `is_enough`.
    pub async fn ask<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        needed: Quorum,
        call: impl Fn(NodeClient, v1::Context) -> F,
        is_enough: impl Fn(&T) -> bool,
    ) -> Result<Vec<T>, Vec<String>> {
        let deadline = Instant::now() + self.timeouts.quorum;
        let mut calls = FuturesUnordered::new();
        for (member, node) in self.membership.members.iter().zip(&self.nodes) {
            let attempt = || call(node.clone(), self.context(member.segment).into());
            calls.push(async move { (member, retry(attempt, deadline).await) });
        }
        let quorum = QuorumSet::of(&self.membership);
        let is_quorum = |counts: &dyn Fn(SegmentId) -> bool| match needed {
            Quorum::Read => quorum.is_read_quorum(counts),
            Quorum::Write => quorum.is_write_quorum(counts),
        };
        let (mut answers, mut failures) = (HashMap::new(), HashMap::new());
        while !is_quorum(&|segment| answers.contains_key(&segment)) {
            let is_possible = is_quorum(&|segment| !failures.contains_key(&segment));
            let next = if is_possible { calls.next().await } else { None };
            match next {
                Some((member, Ok(answer))) => {
                    answers.insert(member.segment, answer);
                }
                Some((member, Err(error))) => {
                    failures.insert(
                        member.segment,
                        format!("{} ({}) {error}", member.node, member.address),
                    );
                }
                None => return Err(failures.into_values().collect()),
            }
        }
        let mut answers: Vec<T> = answers.into_values().collect();
        while !answers.iter().any(&is_enough)
            && let Ok(Some((_, outcome))) = tokio::time::timeout(GRACE, calls.next()).await
        {
            answers.extend(outcome.ok());
        }
        Ok(answers)
    }
}

async fn retry<T, F: Future<Output = Result<T, CallError>>>(
    attempt: impl Fn() -> F,
    deadline: Instant,
) -> Result<T, CallError> {
    // A segment copies a damaged file of slots or of a value from its peers within seconds.
    let is_damage = |error: &CallError| error.refused().is_some_and(|it| it.reason == Refusal::Damaged);
    loop {
        match attempt().await {
            Err(error) if (error.may_succeed_later() || is_damage(&error)) && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
