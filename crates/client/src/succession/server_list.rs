//! Asks the segments for the volume's servers, and leaves orders for them.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::convert::uuid_to_wire;
use proto::v1;
use quorum::Monotonic;
use quorum::succession::{Outlook, Outlooks, ServerReport};
use types::ComputeId;

use super::outlook_of;
use crate::channel::NodeClient;
use crate::{Attachment, CallError, ConfigError, Transport};

/// Too few segments have answered. Contains a line for each of the others.
#[derive(Debug, Clone, thiserror::Error)]
#[error("fewer than four of the six storage nodes can take part:\n{}", .0.join("\n"))]
pub struct NoQuorum(pub Vec<String>);

/// A tool's connections to the segments of a volume.
#[derive(Debug)]
pub struct ServerList {
    attachment: Attachment,
    nodes: Vec<NodeClient>,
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
        Ok(ServerList { attachment, nodes })
    }

    /// Returns the servers that have announced themselves in the last seconds, ordered by name.
    ///
    /// # Errors
    /// No write quorum answers.
    pub async fn servers(&self) -> Result<Vec<ServerReport>, NoQuorum> {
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
    ) -> Result<Vec<ServerReport>, NoQuorum> {
        let members = self.attachment.membership.members.iter().zip(&self.nodes);
        let mut answers = FuturesUnordered::new();
        for (member, node) in members {
            let answer = call(node.clone(), self.attachment.context(member.segment).into());
            answers.push(async move { (member, answer.await) });
        }
        // The answers count as of one moment.
        let moment = Monotonic::default();
        let mut outlooks = Outlooks::new(self.attachment.quorum());
        let mut problems = Vec::new();
        while let Some((member, answer)) = answers.next().await {
            match answer {
                Ok(outlook) => outlooks.record(member.segment, outlook, moment, moment),
                Err(error) => problems.push(format!("{} ({}) {error}", member.node, member.address)),
            }
            if outlooks.has_quorum(moment) {
                return Ok(outlooks.servers(moment));
            }
        }
        Err(NoQuorum(problems))
    }
}
