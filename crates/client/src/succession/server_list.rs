//! Asks the segments for the volume's servers, and leaves orders for them.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::convert::uuid_to_wire;
use proto::v1;
use quorum::follow::SourceWriter;
use quorum::succession::{Outlook, Outlooks, ServerReport};
use quorum::{Monotonic, QuorumSet, RequestContext};
use types::{ComputeId, Epoch, Membership, VolumeId};

use super::outlook_of;
use crate::channel::NodeClient;
use crate::follow::is_switchover;
use crate::locate::locate;
use crate::probe::{WaitFor, probe_addresses};
use crate::{Attachment, CallError, ClientConfig, ConfigError, LocateError, NodeReport, Transport};

/// Too few segments have answered. Contains a line for each of the others.
#[derive(Debug, Clone, thiserror::Error)]
#[error("fewer than four of the six storage nodes can take part:\n{}", .0.join("\n"))]
pub struct NoQuorum(pub Vec<String>);

/// A tool's connections to the segments of a volume.
#[derive(Debug)]
pub struct ServerList {
    volume: VolumeId,
    epoch: Epoch,
    membership: Membership,
    /// In the order of the members.
    nodes: Vec<NodeClient>,
}

/// A volume's servers, and its role at the same moment.
#[derive(Clone, Debug, Default)]
pub struct RunningServers {
    pub servers: Vec<ServerReport>,
    /// The volume that this one follows.
    pub source: Option<VolumeId>,
    /// The writer that a follower's relay has reported in the last seconds.
    pub source_writer: Option<SourceWriter>,
}

/// The answers of a write quorum.
struct Listed {
    running: RunningServers,
    /// The numbers of the epochs for which a segment has a running lease.
    leased_epochs: Vec<u64>,
}

impl ServerList {
    /// Must be called inside the tokio runtime that the requests run on.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn new(attachment: Attachment, transport: &Transport) -> Result<ServerList, ConfigError> {
        let members = attachment.membership.members.iter();
        let nodes = members.map(|member| NodeClient::new(&member.address, transport));
        let nodes = nodes.collect::<Result<_, _>>()?;
        Ok(ServerList {
            volume: attachment.volume,
            epoch: attachment.epoch,
            membership: attachment.membership,
            nodes,
        })
    }

    /// Finds the members of the configured volume, which may be empty, and opens its segments. After [`NoQuorum`], locate them
    /// again: they may have been replaced.
    ///
    /// # Errors
    /// See [`LocateError`].
    pub async fn locate(config: &ClientConfig) -> Result<ServerList, LocateError> {
        let located = locate(config, None, None, WaitFor::Most).await?;
        let nodes = located
            .membership
            .members
            .iter()
            .map(|member| match located.place_of(member) {
                Some((node, _)) => Ok(node.clone()),
                None => NodeClient::new(&member.address, &config.transport),
            });
        let nodes = nodes.collect::<Result<_, _>>()?;
        Ok(ServerList {
            volume: located.volume,
            epoch: Epoch::NONE,
            membership: located.membership,
            nodes,
        })
    }

    /// Whether the configured nodes report segments of the volume, and none of them has a running lease. Unlike the other calls,
    /// this neither opens segments nor keeps them open.
    ///
    /// # Errors
    /// An address is invalid.
    pub async fn is_unowned(config: &ClientConfig) -> Result<bool, ConfigError> {
        let reports = probe_addresses(config, None, WaitFor::Most).await?;
        let segments = reports.iter().flat_map(NodeReport::segments);
        let mut segments = segments
            .filter(|status| status.volume == config.volume)
            .peekable();
        Ok(segments.peek().is_some()
            && segments.all(|status| status.is_closed || status.lease_remaining.is_zero()))
    }

    /// Returns the volume that this one followed when its members were located, which takes no quorum.
    #[doc(hidden)]
    pub fn source(&self) -> Option<VolumeId> {
        self.membership.source().map(|source| source.volume)
    }

    /// Returns the servers that have announced themselves in the last seconds, ordered by name.
    ///
    /// # Errors
    /// No write quorum answers.
    pub async fn servers(&self) -> Result<Vec<ServerReport>, NoQuorum> {
        Ok(self.list().await?.running.servers)
    }

    /// Like [`Self::servers`], but without a writer that has stopped or whose lease is over.
    ///
    /// # Errors
    /// No write quorum answers.
    pub async fn running_servers(&self) -> Result<Vec<ServerReport>, NoQuorum> {
        Ok(self.running().await?.servers)
    }

    /// Like [`Self::running_servers`], with the volume's role.
    ///
    /// # Errors
    /// No write quorum answers.
    pub async fn running(&self) -> Result<RunningServers, NoQuorum> {
        let Listed {
            mut running,
            leased_epochs,
        } = self.list().await?;
        running
            .servers
            .retain(|server| server.is_replica() || leased_epochs.contains(&server.epoch));
        Ok(running)
    }

    async fn list(&self) -> Result<Listed, NoQuorum> {
        self.ask(|node, context| async move {
            let request = v1::GetOutlookRequest {
                context: Some(context),
            };
            outlook_of(node.succession().get_outlook(request)).await
        })
        .await
    }

    /// Orders a replica to become the writer. Does not wait for it.
    ///
    /// # Errors
    /// No write quorum has accepted the order. The replica may get it all the same.
    pub async fn order_handover(&self, successor: ComputeId) -> Result<(), NoQuorum> {
        let ordering = self.ask(|node, context| async move {
            let request = v1::OrderHandoverRequest {
                context: Some(context),
                successor: uuid_to_wire(successor.0),
            };
            outlook_of(node.succession().order_handover(request)).await
        });
        ordering.await.map(drop)
    }

    /// Calls all segments, and returns the servers that the first write quorum lists.
    async fn ask<F: Future<Output = Result<Outlook, CallError>>>(
        &self,
        call: impl Fn(NodeClient, v1::Context) -> F,
    ) -> Result<Listed, NoQuorum> {
        let members = self.membership.members.iter().zip(&self.nodes);
        let mut answers = FuturesUnordered::new();
        for (member, node) in members {
            let context = RequestContext {
                volume: self.volume,
                epoch: self.epoch,
                membership_version: self.membership.version,
                segment: member.segment,
            };
            let answer = call(node.clone(), context.into());
            answers.push(async move { (member, answer.await) });
        }
        // The answers count as of one moment.
        let moment = Monotonic::default();
        let mut outlooks = Outlooks::new(QuorumSet::of(&self.membership));
        let mut leased_epochs = Vec::new();
        let mut problems = Vec::new();
        while let Some((member, answer)) = answers.next().await {
            match answer {
                Ok(outlook) => {
                    if !outlook.lease_remaining.is_zero() {
                        leased_epochs.push(outlook.promised.number);
                    }
                    outlooks.record(member.segment, outlook, moment, moment);
                }
                Err(error) => problems.push(format!("{} ({}) {error}", member.node, member.address)),
            }
            if outlooks.has_quorum(moment) {
                let mut servers = outlooks.servers(moment);
                servers.retain(|server| !is_switchover(server));
                let source = outlooks.source(moment);
                let relay = outlooks.followers(moment).into_iter().find(|listing| {
                    listing.is_current()
                        && (listing.report.volume, Some(listing.report.source)) == (self.volume, source)
                });
                return Ok(Listed {
                    running: RunningServers {
                        servers,
                        source,
                        source_writer: relay.and_then(|listing| listing.report.writer),
                    },
                    leased_epochs,
                });
            }
        }
        Err(NoQuorum(problems))
    }
}
