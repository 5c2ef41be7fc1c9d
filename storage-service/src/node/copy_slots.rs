//! Copies the replication slots from a peer that has a newer version.
//!
//! A writer waits for four segments only, and may not save again for a long time. A segment that has missed a save would
//! keep its log for a dropped slot, or trim the log of a new one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::v1;
use proto::v1::slots_client::SlotsClient;
use quorum::QuorumSet;
use quorum::slots::{SavedSlots, SlotsVersion};
use tokio::task::spawn_blocking;
use tonic::transport::Channel;
use types::{Membership, SegmentId, SegmentMember};

use super::copy_values::{self, PeerValues};
use super::mend;
use crate::segment::Segment;
use crate::segment::catch_up::{MAX_MESSAGE_BYTES, peer_channel};

/// How often to ask a peer. Four of the five have what this segment has missed, so they are asked in turn.
const INTERVAL: Duration = Duration::from_secs(2);
/// While connections to peers are closed for idleness, only one round in this many asks.
const IDLE_ROUNDS: usize = 6;
/// How long to wait for a peer's answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// Connections by address. `None` if the address is invalid.
type Channels = HashMap<String, Option<Channel>>;

/// Runs until the task is aborted.
pub async fn run(segment: Arc<Segment>) {
    let mut channels = Channels::new();
    let (mut was_answered, mut turn) = (false, 0);
    for round in 0_usize.. {
        segment.clock().tick(INTERVAL).await;
        if was_answered && segment.clock().should_disconnect() && !round.is_multiple_of(IDLE_ROUNDS) {
            channels.clear();
            continue;
        }
        let Some(membership) = segment.membership() else {
            continue;
        };
        turn += 1;
        let copied = copy_newest(&segment, &membership, was_answered.then_some(turn), &mut channels).await;
        segment.tasks.note("copying slots", &copied);
        match copied {
            Ok(is_answered) => was_answered = is_answered,
            Err(error) => {
                tracing::warn!(node = %segment.settings().node, "replication slots, configuration or statistics could not be copied: {error}");
            }
        }
    }
}

/// Asks the peer whose turn it is, or else all of them. Returns whether the answers were enough.
async fn copy_newest(
    segment: &Arc<Segment>,
    membership: &Membership,
    turn: Option<usize>,
    channels: &mut Channels,
) -> std::io::Result<bool> {
    channels.retain(|address, _| membership.members.iter().any(|member| member.address == *address));
    let own = Arc::clone(segment);
    let (known, values) =
        spawn_blocking(move || (own.slots_version(), copy_values::own_versions(&own))).await?;
    let mut questions = Vec::new();
    let mut peers: Vec<_> = membership.members.iter().collect();
    peers.retain(|member| member.segment != segment.id());
    if let Some(turn) = turn.filter(|_| known.is_some() && !values.contains(&None) && !peers.is_empty()) {
        peers = vec![peers[turn % peers.len()]];
    }
    for peer in peers {
        let connect = || peer_channel(&peer.address, segment.settings().tls.as_ref());
        if let Some(channel) = channels.entry(peer.address.clone()).or_insert_with(connect) {
            questions.push(ask(segment, peer, channel.clone(), known));
        }
    }
    let (answers, peers): (HashMap<_, _>, Vec<_>) = join_all(questions).await.into_iter().flatten().unzip();
    // Only a read quorum is certain to have what this segment has acknowledged before its file was damaged.
    if known.is_none() && !QuorumSet::of(membership).is_read_quorum(|peer| answers.contains_key(&peer)) {
        return Ok(false);
    }
    let (own, is_answered) = (Arc::clone(segment), !answers.is_empty());
    spawn_blocking(move || own.adopt_slots(SavedSlots::newest(answers.into_values()))).await??;
    copy_values::copy_newer(segment, values, membership, &peers).await?;
    Ok(is_answered)
}

/// Returns a peer's slots, or the default if it has nothing newer. Returns `None` without an answer.
async fn ask(
    segment: &Segment,
    peer: &SegmentMember,
    channel: Channel,
    known: Option<SlotsVersion>,
) -> Option<((SegmentId, SavedSlots), PeerValues)> {
    let started = segment.subscribe().borrow().started;
    let context = mend::context(segment, peer, started)?;
    let request = v1::LoadSlotsRequest {
        context: Some(context.into()),
        known: known.map(Into::into),
    };
    let mut client = SlotsClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let reply = tokio::time::timeout(PATIENCE, client.load_slots(request)).await;
    let v1::LoadSlotsReply {
        saved,
        refused,
        value_versions: versions,
    } = reply.ok()?.ok()?.into_inner();
    let values = PeerValues {
        context,
        channel,
        versions,
    };
    refused
        .is_none()
        .then(|| ((peer.segment, saved.unwrap_or_default().into()), values))
}
