//! The nodes' reports for each of the user's tokens, and the volumes that they leave out.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use client::{
    ClientConfig, Copies, NodeAdmin, NodeHealth, NodeReport, SegmentStatus, Transport, VolumeList,
    further_addresses, probe,
};
use futures::{StreamExt, TryStreamExt, stream};
use types::{Membership, NodeName, SegmentMember, VolumeId};

use crate::Context;

/// How many tokens to use at a time. Each takes a connection to every node.
pub(crate) const CONCURRENT_TOKENS: usize = 16;

/// The reports for one token.
pub struct View {
    pub config: ClientConfig,
    /// The configured addresses come first, and then those of members that were not found there.
    pub reports: Vec<NodeReport>,
}

impl View {
    pub async fn query(config: ClientConfig) -> Result<View> {
        let mut reports = probe(&config).await?;
        let nodes = further_addresses(&reports);
        reports.extend(
            probe(&ClientConfig {
                nodes,
                ..config.clone()
            })
            .await?,
        );
        if config.volume.is_none() {
            let token = config.transport.token.as_ref();
            drop_partly_hidden(&mut reports, token.and_then(|token| token.volume().ok()));
        }
        Ok(View { config, reports })
    }

    /// Returns the reports of the configured addresses.
    pub fn configured(&self) -> &[NodeReport] {
        &self.reports[..self.config.nodes.len()]
    }

    /// # Errors
    /// No node has answered.
    pub fn check_answered(&self) -> Result<()> {
        match self.reports.iter().max_by_key(|report| report.outcome.is_ok()) {
            Some(NodeReport {
                address,
                outcome: Err(error),
            }) => bail!("no storage node answers: {address} {error}"),
            _ => Ok(()),
        }
    }
}

/// Leaves out the volumes that only members without a token key show. Their other copies would seem to be lost.
fn drop_partly_hidden(reports: &mut [NodeReport], permitted: Option<VolumeId>) {
    let nodes = reports.iter().filter_map(NodeReport::status);
    let hiding = Vec::from_iter(nodes.filter(|node| node.has_other_volumes));
    let is_hidden = |member: &SegmentMember| {
        let mut nodes = hiding.iter();
        nodes.any(|node| node.node == member.node && node.segment(member.segment).is_none())
    };
    let mut hidden = memberships(reports);
    hidden.retain(|volume, membership| Some(*volume) != permitted && membership.all_members().any(is_hidden));
    let hidden = BTreeSet::from_iter(hidden.into_keys());
    for node in reports
        .iter_mut()
        .filter_map(|report| report.outcome.as_mut().ok())
    {
        let is_dropped =
            |status: &mut SegmentStatus| status.volume.is_some_and(|volume| hidden.contains(&volume));
        node.has_other_volumes |= node.segments.extract_if(.., is_dropped).count() > 0;
    }
}

/// The volume of `--volume`, or else all that the user's tokens show.
pub struct Survey {
    /// The user's own token comes first.
    pub views: Vec<View>,
}

impl Survey {
    pub async fn query(context: Context<'_>) -> Result<Survey> {
        let mut configs = vec![context.config()?];
        if context.volume.is_none() {
            configs.extend(context.further_configs()?);
        }
        let views: Vec<View> = stream::iter(configs)
            .map(View::query)
            .buffered(CONCURRENT_TOKENS)
            .try_collect()
            .await?;
        let in_use = views
            .iter()
            .filter(|view| !VolumeList::of(&view.reports).0.is_empty());
        for expiry in in_use.flat_map(|view| view.config.transport.expiries()) {
            context.caller.expires(expiry);
        }
        Ok(Survey { views })
    }

    pub fn own(&self) -> &View {
        &self.views[0]
    }

    /// Returns the reports for all tokens.
    pub fn reports(&self) -> Vec<NodeReport> {
        self.views.iter().flat_map(|view| view.reports.clone()).collect()
    }

    /// Returns the report of each configured address for the user's own token. A node that has nothing for that token gets the
    /// segments of the further ones. The others do not, because scripts rely on one segment for each node.
    pub fn nodes(&self) -> Vec<NodeReport> {
        let mut reports = self.own().configured().to_vec();
        for (index, report) in reports.iter_mut().enumerate() {
            if let Ok(node) = &mut report.outcome
                && node.segments.is_empty()
            {
                let further = self.views[1..].iter().map(|view| &view.reports[index]);
                node.segments = further.flat_map(NodeReport::segments).cloned().collect();
            }
        }
        reports
    }

    /// Returns a line for each volume that lacks copies, and for each token whose volume could not be checked.
    pub fn problems(&self) -> Vec<String> {
        [missing_copies(&self.reports()), self.failed_tokens()].concat()
    }

    /// Returns lines about the volumes that no token shows, on one node or on all.
    pub fn skipped(&self, node: Option<&str>) -> Vec<String> {
        let mut nodes = Vec::from_iter(self.nodes_with_hidden_volumes().iter().map(ToString::to_string));
        nodes.retain(|name| node.is_none_or(|node| node == name));
        if nodes.is_empty() {
            return Vec::new();
        }
        let mut lines = self.failed_tokens();
        lines.push(format!(
            "skipped volumes on {} that no token here permits; run the command for each volume, with --volume and its token",
            nodes.join(", ")
        ));
        lines
    }

    fn failed_tokens(&self) -> Vec<String> {
        // The token of a deleted volume may expire without harm.
        if self.nodes_with_hidden_volumes().is_empty() {
            return Vec::new();
        }
        let failures = self.views.iter().filter_map(|view| {
            let (token, error) = (
                view.config.transport.token.as_ref()?,
                view.check_answered().err()?,
            );
            Some(format!(
                "skipped the volume of {}: {error}",
                token.path().display()
            ))
        });
        failures.collect()
    }

    fn nodes_with_hidden_volumes(&self) -> BTreeSet<&NodeName> {
        if self.own().config.volume.is_some() {
            return BTreeSet::new();
        }
        let answers = self
            .views
            .iter()
            .flat_map(|view| &view.reports)
            .filter_map(|report| Some((report.status()?, VolumeList::of(std::slice::from_ref(report)).0)));
        let mut nodes = BTreeMap::<_, (u64, BTreeSet<VolumeId>)>::new();
        for (status, volumes) in answers {
            let (kept, seen) = nodes.entry(&status.node).or_default();
            let at_least = volumes.len() as u64 + u64::from(status.has_other_volumes);
            *kept = status.volume_count.unwrap_or(at_least).max(*kept);
            seen.extend(volumes.iter().map(|listed| listed.volume));
        }
        nodes.retain(|_, (kept, seen)| *kept > seen.len() as u64);
        nodes.into_keys().collect()
    }
}

/// Returns a line for each volume that lacks copies.
pub fn missing_copies(reports: &[NodeReport]) -> Vec<String> {
    let incomplete = Copies::of(reports)
        .into_iter()
        .filter(|copies| !copies.are_complete());
    incomplete.map(|copies| copies.to_string()).collect()
}

/// Returns the highest membership of each volume.
pub fn memberships(reports: &[NodeReport]) -> BTreeMap<VolumeId, &Membership> {
    let segments = reports.iter().flat_map(NodeReport::segments);
    let mut known =
        Vec::from_iter(segments.filter_map(|status| status.volume.zip(status.membership.as_ref())));
    known.sort_by_key(|(_, membership)| (membership.rank(), membership.address_revision));
    known.into_iter().collect()
}

/// Asks only a node that has answered before.
pub async fn health(report: &NodeReport, transport: &Transport) -> Option<NodeHealth> {
    report.status()?;
    NodeAdmin::new(&report.address, transport)
        .ok()?
        .health()
        .await
        .ok()?
}

/// Asks only a node that has answered before.
pub(crate) async fn needs_tokens(report: &NodeReport, transport: &Transport) -> Option<bool> {
    report.status()?;
    NodeAdmin::new(&report.address, transport)
        .ok()?
        .needs_tokens()
        .await
}
