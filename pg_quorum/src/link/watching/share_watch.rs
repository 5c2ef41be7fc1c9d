//! The state of the volume's shares for SQL.

use std::sync::Arc;
use std::time::Duration;

use client::{Attachment, ClientConfig, NodeWatch, ShareStatus, Transport};
use tokio::sync::watch;

use crate::shared::{ShareReport, SharedState};

/// How often to ask the nodes of a volume with shares.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs as long as the runtime, which must be that of the link worker's main thread.
pub async fn run(
    state: &'static SharedState,
    mut epochs: watch::Receiver<Arc<Attachment>>,
    transport: Transport,
) {
    let mut nodes = NodeWatch::default();
    loop {
        let with_shares = epochs.wait_for(|attachment| attachment.membership.has_shares());
        let Ok(attachment) = with_shares.await.map(|attachment| attachment.clone()) else {
            return;
        };
        let mut membership = attachment.membership.clone();
        state.segments.locate(&mut membership);
        let addresses = membership.all_members().map(|member| member.address.clone());
        let config = ClientConfig {
            nodes: addresses.collect(),
            volume: Some(attachment.volume),
            transport: transport.clone(),
        };
        let shares = match nodes.locate(&config).await {
            Some(located) => located.shares(),
            None => ShareStatus::all(&membership, |_| None),
        };
        state
            .segments
            .publish_shares(&Vec::from_iter(shares.iter().map(report)));
        tokio::time::sleep(INTERVAL).await;
    }
}

fn report(status: &ShareStatus) -> ShareReport {
    let holders = || status.holders.iter();
    let serving = holders().filter(|holder| status.serving.contains(&holder.segment));
    ShareReport {
        share: status.share,
        holders: holders().map(|holder| holder.node.to_string()).collect(),
        serving: serving.map(|holder| holder.node.to_string()).collect(),
        zones: status.zones,
        bytes: status.bytes,
    }
}
