//! Asks the nodes for all their segments again and again, over the same connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use types::{Membership, VolumeId};

use crate::channel::NodeClient;
use crate::probe::{GRACE, status};
use crate::volumes::by_volume;
use crate::{CallError, ClientConfig, ConfigError, LocatedVolume, NodeReport, highest_membership};

/// For this long after a timeout, a node gets only [`GRACE`]. A lost zone would otherwise delay every query by seconds.
const SILENCE_MEMORY: Duration = Duration::from_secs(15);

/// Connections by address. All queries must use the same runtime and the same credentials' files.
#[derive(Default)]
pub struct NodeWatch {
    nodes: BTreeMap<String, NodeClient>,
    /// When each node that is still silent has last had its full time.
    timed_out_at: BTreeMap<String, Instant>,
}

impl NodeWatch {
    /// Returns the reports of the configured addresses, and then those of members that were not found there. This opens no segment.
    ///
    /// # Errors
    /// An address is invalid.
    pub async fn query(&mut self, config: &ClientConfig) -> Result<Vec<NodeReport>, ConfigError> {
        self.query_for(None, config).await
    }

    /// Asks for the configured volume only, and returns it if a member has answered. This opens its segments.
    pub async fn locate(&mut self, config: &ClientConfig) -> Option<LocatedVolume> {
        let reports = self.query_for(config.volume, config).await.ok()?;
        LocatedVolume::among(&reports, config.volume?)
    }

    async fn query_for(
        &mut self,
        volume: Option<VolumeId>,
        config: &ClientConfig,
    ) -> Result<Vec<NodeReport>, ConfigError> {
        self.timed_out_at.retain(|_, at| at.elapsed() < SILENCE_MEMORY);
        let mut reports = self.probe(&config.nodes, volume, config).await?;
        reports.extend(self.probe(&further_addresses(&reports), volume, config).await?);
        self.nodes
            .retain(|address, _| reports.iter().any(|report| report.address == *address));
        Ok(reports)
    }

    async fn probe(
        &mut self,
        addresses: &[String],
        volume: Option<VolumeId>,
        config: &ClientConfig,
    ) -> Result<Vec<NodeReport>, ConfigError> {
        let (nodes, began) = (self.connect(addresses, config)?, Instant::now());
        let mut queries = Vec::new();
        for node in &nodes {
            // Opening a segment may take longer.
            let is_doubted = volume.is_none() && self.timed_out_at.contains_key(&node.address);
            queries.push(async move {
                let limit = if is_doubted { GRACE } else { Duration::MAX };
                let outcome = timeout(limit, status(node, volume, &config.transport.timeouts)).await;
                (
                    outcome.unwrap_or(Err(CallError::TimedOut(GRACE))),
                    began.elapsed(),
                )
            });
        }
        let mut reports = Vec::new();
        for (address, (outcome, took)) in addresses.iter().cloned().zip(join_all(queries).await) {
            if outcome.is_err() && took >= GRACE {
                self.timed_out_at
                    .entry(address.clone())
                    .or_insert_with(Instant::now);
            } else {
                self.timed_out_at.remove(&address);
            }
            reports.push(NodeReport {
                address,
                outcome: outcome.map(Box::new),
            });
        }
        Ok(reports)
    }

    fn connect(
        &mut self,
        addresses: &[String],
        config: &ClientConfig,
    ) -> Result<Vec<NodeClient>, ConfigError> {
        let nodes = &mut self.nodes;
        for address in addresses {
            if !nodes.contains_key(address) {
                nodes.insert(address.clone(), NodeClient::new(address, &config.transport)?);
            }
        }
        Ok(addresses.iter().map(|address| nodes[address].clone()).collect())
    }
}

/// Returns the addresses of members that are in none of these reports, and have not been queried.
pub fn further_addresses(reports: &[NodeReport]) -> Vec<String> {
    let memberships = by_volume(reports).into_values().filter_map(highest_membership);
    let elsewhere = memberships.flat_map(Membership::all_members).filter(|member| {
        reports.iter().all(|report| report.address != member.address)
            && reports
                .iter()
                .all(|report| report.segment(member.segment).is_none())
    });
    Vec::from_iter(BTreeSet::from_iter(
        elsewhere.map(|member| member.address.clone()),
    ))
}
