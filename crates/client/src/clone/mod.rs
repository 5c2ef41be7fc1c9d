//! Clones a volume on the nodes that keep it. The rules are in `quorum::fork`.
//!
//! ```text
//!  locate ─▶ offers of all members ─▶ choose the fork ─▶ send it ─▶ four are ready
//!               ▲───── a higher membership ─┘                └─ fewer: delete the new segments
//! ```

mod call;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use proto::convert::CloneRequest;
use quorum::RequestContext;
use quorum::fork::{Fork, ForkError, Offer};
use quorum::shares::is_enough_for_new_volume;
use token::TokenFile;
use tokio::time::timeout;
use types::{Epoch, Lsn, Membership, Replication, SegmentId, SegmentMember, VolumeId, VolumeName};
use wal::WalLayout;

use self::call::CloneCall;
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{CallError, ClientConfig, ConfigError, LocateError, NodeAdmin, Transport};

/// How long to wait for another member when there are enough. One that is left out must later be copied as a whole.
const STRAGGLER_PATIENCE: Duration = Duration::from_secs(5);

/// The clone to create.
#[derive(Clone, Debug)]
pub struct NewClone {
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
    /// Leave out the records that end above this LSN.
    pub until: Option<Lsn>,
    /// Permits writing to the new volume.
    pub token: Option<TokenFile>,
}

/// The cluster and the role of a clone.
#[derive(Clone, Debug)]
pub struct CloneIdentity {
    /// Only a follower may have that of its original.
    pub system_identifier: u64,
    pub replication: Option<Replication>,
}

impl CloneIdentity {
    fn random() -> CloneIdentity {
        CloneIdentity {
            system_identifier: new_system_identifier(),
            replication: None,
        }
    }
}

/// A clone that servers can attach to.
#[derive(Clone, Debug)]
pub struct Cloned {
    pub original: VolumeId,
    /// The end of the last record that it has from its original.
    pub lsn: Lsn,
    pub system_identifier: u64,
    /// Members that are not ready. The clone's writer replaces those that do not catch up.
    pub missing: Vec<SegmentMember>,
}

/// Why no clone was created. `problems` has a line for each member that has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CloneError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Locate(#[from] LocateError),
    #[error("{reason}{}", lines(.problems))]
    NoFork {
        reason: ForkError,
        problems: Vec<String>,
    },
    #[error("fewer than four segments of the clone were completed, or fewer than two of a share{}", lines(.problems))]
    Incomplete { problems: Vec<String> },
}

fn lines(problems: &[String]) -> String {
    problems.iter().flat_map(|problem| ["\n  ", problem]).collect()
}

/// Clones the configured volume without disturbing its writer. Unless `until` is set, the clone has everything that was
/// acknowledged before the call.
///
/// # Errors
/// See [`CloneError`]. Nothing of the clone remains on the nodes that answer.
pub async fn clone_volume(config: &ClientConfig, new: &NewClone) -> Result<Cloned, CloneError> {
    clone_volume_as(config, new, CloneIdentity::random()).await
}

/// Like [`clone_volume`], for a clone whose identity is given. If it has a role, all nodes must know followers.
///
/// # Errors
/// See [`CloneError`].
pub async fn clone_volume_as(
    config: &ClientConfig,
    new: &NewClone,
    identity: CloneIdentity,
) -> Result<Cloned, CloneError> {
    clone(config, new, identity, false).await
}

/// Like [`clone_volume`], for a clone that the nodes never archive. Nodes of release 0.1.0 ignore that.
///
/// # Errors
/// See [`CloneError`].
pub async fn clone_volume_without_archive(
    config: &ClientConfig,
    new: &NewClone,
) -> Result<Cloned, CloneError> {
    clone(config, new, CloneIdentity::random(), true).await
}

async fn clone(
    config: &ClientConfig,
    new: &NewClone,
    identity: CloneIdentity,
    is_archive_exempt: bool,
) -> Result<Cloned, CloneError> {
    let located = locate(config, None, None, WaitFor::Most).await?;
    let mut membership = located.membership.clone();
    for (address, status) in located.holders() {
        membership.found(status.segment, &status.az, address);
    }
    let facts = located.members().find_map(|(_, status)| status.facts);
    let mut cloning = Cloning {
        transport: &config.transport,
        new,
        original: located.volume,
        // `pg_current_wal_insert_lsn` may return a position after the header of a page that has no record yet.
        until: new
            .until
            .map(|until| facts.map_or(until, |facts| WalLayout::new(&facts).end_of_records_below(until))),
        system_identifier: identity.system_identifier,
        is_archive_exempt,
        offers: Vec::new(),
        calls: Vec::new(),
        problems: Vec::new(),
    };
    match cloning.collect_offers(membership).await {
        Ok(mut fork) => {
            fork.membership.replication = identity.replication.map(Box::new);
            cloning.complete(&fork).await
        }
        Err(reason) => Err(CloneError::NoFork {
            reason,
            problems: cloning.problems,
        }),
    }
}

/// Draws the system identifier of a clone or a restored volume. PostgreSQL shows it as a bigint.
pub fn new_system_identifier() -> u64 {
    rand::random_range(types::COPY_IDENTIFIERS)
}

struct Cloning<'a> {
    transport: &'a Transport,
    new: &'a NewClone,
    original: VolumeId,
    until: Option<Lsn>,
    system_identifier: u64,
    is_archive_exempt: bool,
    offers: Vec<Offer>,
    /// In the order of `offers`. Dropping a call declines its offer.
    calls: Vec<CloneCall>,
    problems: Vec<String>,
}

impl Cloning<'_> {
    /// Requests offers from the members of the highest membership that any offer reports.
    async fn collect_offers(&mut self, mut membership: Membership) -> Result<Fork, ForkError> {
        let (transport, token) = (self.transport, self.new.token.as_ref());
        let mut asked = BTreeSet::new();
        let mut answers = FuturesUnordered::new();
        loop {
            for member in membership.all_members() {
                if asked.insert(member.segment) {
                    let (request, member) = (self.request(&membership, member.segment), member.clone());
                    answers.push(async move {
                        (
                            CloneCall::begin(&member.address, transport, request, token).await,
                            member,
                        )
                    });
                }
            }
            let fork = Fork::choose(
                self.new.volume,
                &membership,
                &self.offers,
                self.until,
                SegmentId::random,
            );
            let patience = if fork.is_ok() {
                STRAGGLER_PATIENCE
            } else {
                Duration::MAX
            };
            match timeout(patience, answers.next()).await {
                Ok(Some((Ok((call, offer)), _))) => {
                    if offer.log.membership.rank() > membership.rank() {
                        let known = std::mem::replace(&mut membership, offer.log.membership.clone());
                        for member in known.all_members() {
                            membership.found(member.segment, &member.az, &member.address);
                        }
                    }
                    self.offers.push(offer);
                    self.calls.push(call);
                }
                Ok(Some((Err(error), member))) => self.problems.push(describe(&member, &error)),
                Ok(None) | Err(_) => return fork,
            }
        }
    }

    fn request(&self, membership: &Membership, segment: SegmentId) -> CloneRequest {
        CloneRequest {
            context: RequestContext {
                volume: self.original,
                epoch: Epoch::NONE,
                membership_version: membership.version,
                segment,
            },
            clone: self.new.volume,
            name: self.new.name.clone(),
            system_identifier: self.system_identifier,
            until: self.until,
            is_archive_exempt: self.is_archive_exempt,
        }
    }

    /// Sends the fork to its members, and waits until they are ready.
    async fn complete(mut self, fork: &Fork) -> Result<Cloned, CloneError> {
        let mut answers = FuturesUnordered::new();
        let mut accepted = Vec::new();
        for (offer, call) in self.offers.iter().zip(self.calls) {
            if let Some(member) = fork.membership.member(offer.segment) {
                accepted.push(member);
                let completed = call.complete(fork, self.new.volume, offer);
                answers.push(async move { (completed.await, member, offer.pages_at.is_some()) });
            }
        }
        let mut serving = BTreeSet::new();
        let mut missing = Vec::from_iter(fork.membership.all_members().cloned());
        loop {
            let is_complete =
                is_enough_for_new_volume(&fork.membership, |segment| serving.contains(&segment));
            let patience = if is_complete {
                STRAGGLER_PATIENCE
            } else {
                Duration::MAX
            };
            match timeout(patience, answers.next()).await {
                Ok(Some((Ok(()), member, has_pages))) => {
                    serving.extend(has_pages.then_some(member.segment));
                    missing.retain(|other| other != member);
                }
                Ok(Some((Err(error), member, _))) => self.problems.push(describe(member, &error)),
                Ok(None) | Err(_) if is_complete => {
                    return Ok(Cloned {
                        original: self.original,
                        lsn: fork.lsn(),
                        system_identifier: self.system_identifier,
                        missing,
                    });
                }
                Ok(None) | Err(_) => break,
            }
        }
        self.problems
            .extend(delete_segments(self.transport, self.new, &accepted).await?);
        Err(CloneError::Incomplete {
            problems: self.problems,
        })
    }
}

/// Deletes the segments of a failed clone. Returns a line for each that may remain.
async fn delete_segments(
    transport: &Transport,
    new: &NewClone,
    members: &[&SegmentMember],
) -> Result<Vec<String>, ConfigError> {
    let transport = Transport {
        token: new.token.clone(),
        ..transport.clone()
    };
    let mut deletions = Vec::new();
    for member in members {
        let admin = NodeAdmin::new(&member.address, &transport)?;
        deletions.push(async move {
            admin.delete_segment(new.volume, member.segment).await.err()?;
            Some(format!(
                "{} may still keep volume {}: delete it when the node is back",
                member.node, new.volume
            ))
        });
    }
    Ok(join_all(deletions).await.into_iter().flatten().collect())
}

fn describe(member: &SegmentMember, error: &CallError) -> String {
    format!("{} ({}) {error}", member.node, member.address)
}
