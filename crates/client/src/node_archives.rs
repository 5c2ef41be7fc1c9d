//! Requests about the nodes' archive that the headers of `Status` carry.

use futures::future::join_all;
use proto::archive_headers::{HAS_VALUES, NODE_CREATED_AT, NOW, URL};
use proto::convert::uuid_to_wire;
use proto::v1;
use tonic::metadata::MetadataMap;

use crate::channel::NodeClient;
use crate::{ClientConfig, ConfigError};

pub struct NodeArchive {
    pub url: String,
    /// The node's first start, in milliseconds since 1970.
    pub node_created_at_ms: u64,
}

/// Returns the archive of each node that answers and has one. This needs the right to read all volumes.
///
/// # Errors
/// An address is invalid.
pub async fn node_archives(config: &ClientConfig) -> Result<Vec<NodeArchive>, ConfigError> {
    let read = |headers: &MetadataMap| {
        Some(NodeArchive {
            url: String::from_utf8(headers.get_bin(URL)?.to_bytes().ok()?.into()).ok()?,
            node_created_at_ms: headers.get(NODE_CREATED_AT)?.to_str().ok()?.parse().ok()?,
        })
    };
    Ok(ask(config, MetadataMap::new())
        .await?
        .iter()
        .filter_map(read)
        .collect())
}

/// Makes the nodes archive the configured volume without their delay. Returns false while its newest values are known to be missing.
///
/// # Errors
/// An address is invalid.
pub async fn archive_now(config: &ClientConfig) -> Result<bool, ConfigError> {
    let mut headers = MetadataMap::new();
    headers.insert(NOW, 1.into());
    let replies = ask(config, headers).await?;
    let answers = || replies.iter().map(|headers| headers.get(HAS_VALUES));
    // An earlier release does not say, and may be the one that uploads.
    Ok(answers().any(|answer| answer.is_none_or(|answer| answer == "1")))
}

async fn ask(config: &ClientConfig, headers: MetadataMap) -> Result<Vec<MetadataMap>, ConfigError> {
    let nodes = config
        .nodes
        .iter()
        .map(|address| NodeClient::new(address, &config.transport));
    let (nodes, timeouts) = (nodes.collect::<Result<Vec<_>, _>>()?, config.transport.timeouts);
    let volume = config
        .volume
        .map(|volume| uuid_to_wire(volume.0))
        .unwrap_or_default();
    let calls = nodes.into_iter().map(|node| {
        let mut request = tonic::Request::new(v1::StatusRequest {
            volume: volume.clone(),
        });
        request.metadata_mut().clone_from(&headers);
        async move {
            node.resolve().await.ok()?;
            let reply = tokio::time::timeout(timeouts.connect, node.segment().status(request)).await;
            Some(reply.ok()?.ok()?.into_parts().0)
        }
    });
    Ok(join_all(calls).await.into_iter().flatten().collect())
}
