//! Asks the nodes for all their segments again and again, over the same connections.

use std::collections::{BTreeMap, BTreeSet};

use types::{Membership, VolumeId};

use crate::channel::NodeClient;
use crate::probe::{WaitFor, probe_nodes};
use crate::volumes::by_volume;
use crate::{ClientConfig, ConfigError, LocatedVolume, NodeReport, highest_membership};

/// Connections by address. All queries must use the same runtime and the same credentials' files.
#[derive(Default)]
pub struct NodeWatch(BTreeMap<String, NodeClient>);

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
        let timeouts = &config.transport.timeouts;
        let configured = self.connect(&config.nodes, config)?;
        let mut reports = probe_nodes(&configured, volume, timeouts, WaitFor::All).await;
        let others = self.connect(&further_addresses(&reports), config)?;
        reports.extend(probe_nodes(&others, volume, timeouts, WaitFor::All).await);
        self.0
            .retain(|address, _| reports.iter().any(|report| report.address == *address));
        Ok(reports)
    }

    fn connect(
        &mut self,
        addresses: &[String],
        config: &ClientConfig,
    ) -> Result<Vec<NodeClient>, ConfigError> {
        let nodes = &mut self.0;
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
