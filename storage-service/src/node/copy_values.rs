//! Copies configuration and statistics from a peer that has newer ones. Peers name their versions in the answers to `copy_slots`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use proto::v1;
use proto::v1::values_client::ValuesClient;
use quorum::values::{ValueKey, ValueVersion};
use quorum::{QuorumSet, RequestContext};
use tokio::task::spawn_blocking;
use tonic::transport::Channel;
use types::Membership;

use crate::segment::Segment;
use crate::segment::catch_up::MAX_MESSAGE_BYTES;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The versions that a peer has, and how to ask it.
pub struct PeerValues {
    pub context: RequestContext,
    pub channel: Channel,
    pub versions: BTreeMap<String, v1::ValueVersion>,
}

/// The versions of a segment's own values, in the order of [`ValueKey::all`]. `None` stands for a damaged file.
pub type OwnVersions = [Option<ValueVersion>; ValueKey::COUNT];

pub fn own_versions(segment: &Segment) -> OwnVersions {
    ValueKey::all().map(|name| segment.value_file(name).version())
}

/// Copies each value of which one of these peers has a newer version.
pub async fn copy_newer(
    segment: &Arc<Segment>,
    own: OwnVersions,
    membership: &Membership,
    peers: &[PeerValues],
) -> io::Result<()> {
    for (name, own) in ValueKey::all().into_iter().zip(own) {
        let version_of =
            |peer: &PeerValues| peer.versions.get(name.as_str()).copied().map(ValueVersion::from);
        let has_answered = |id| {
            peers
                .iter()
                .any(|peer| peer.context.segment == id && version_of(peer).is_some())
        };
        // Only a read quorum is certain to have what this segment has acknowledged before its file was damaged.
        if own.is_none() && !QuorumSet::of(membership).is_read_quorum(has_answered) {
            continue;
        }
        let newest = peers.iter().max_by_key(|peer| version_of(peer));
        if let Some(peer) = newest.filter(|peer| version_of(peer) > own)
            && let Some(saved) = load(peer, name).await
        {
            let segment = Arc::clone(segment);
            spawn_blocking(move || segment.value_file(name).persist(&saved.into())).await??;
        }
    }
    Ok(())
}

async fn load(peer: &PeerValues, name: ValueKey) -> Option<v1::SavedValue> {
    let request = v1::LoadValueRequest {
        context: Some(peer.context.into()),
        name: name.as_str().to_owned(),
        known: None,
    };
    let mut client = ValuesClient::new(peer.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let reply = tokio::time::timeout(TIMEOUT, client.load_value(request)).await;
    reply.ok()?.ok()?.into_inner().saved
}
