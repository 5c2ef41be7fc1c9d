//! Nodes that have moved to other addresses, with six real nodes and the real client.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::{LaneState, TakeRequest, Taken, take_volume};
use proto::convert::uuid_to_wire;
use proto::v1;
use proto::v1::peer_server::{Peer, PeerServer};
use tonic::codegen::BoxStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use types::{Lsn, SegmentId};

use crate::six_nodes::{Six, Writer, request, silently};

async fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(60), "{what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn move_all(six: &mut Six, running: std::ops::Range<usize>) {
    for index in running {
        six.stop_node(index).await;
    }
    for index in 0..6 {
        six.start_node_elsewhere(index).await;
    }
}

/// All machines get new addresses while one of them is down. Log is kept for a member that does not report, so its
/// removal shows that all nodes hear from each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_running_writer_finds_nodes_that_have_all_moved_and_they_trim_their_logs() {
    let mut six = Six::start_with_little_log().await;
    let mut writer = six.import().await;
    let begin = writer.commit(1).await;
    six.stop_node(5).await;
    writer.commit(2).await;
    move_all(&mut six, 0..5).await;
    writer.appender.look_at(six.addresses.clone());
    let end = writer.commit(3).await;
    six.wait_for_log(5, end).await;
    writer.write_a_wal_segment();
    writer.write_a_wal_segment();
    writer.write(4);
    wait_for("the logs are trimmed", || {
        (0..6).all(|index| six.segment(index).log().begin() > begin)
    })
    .await;
    let stats = writer.appender.stats();
    let addresses: Vec<&str> = stats
        .iter()
        .map(|segment| segment.member.address.as_str())
        .collect();
    assert_eq!(addresses, six.addresses);
}

/// The new writer has none of the log before its epoch, so a node can get what it lacks only from its peers.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_that_was_away_when_all_moved_gets_its_log_from_peers_at_a_takeover() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    writer.commit(1).await;
    six.stop_node(5).await;
    let end = writer.commit(2).await;
    let last_held_epoch = writer.attachment.epoch.number;
    drop(writer);
    move_all(&mut six, 0..5).await;
    let again = TakeRequest {
        last_held_epoch,
        ..request(1)
    };
    let taken = take_volume(&six.config(), again, &silently).await;
    let Taken::Ready(ready) = taken.unwrap() else {
        panic!("the volume is not empty")
    };
    let _writer = Writer::new(&ready, &six.config());
    six.wait_for_log(5, end).await;
    // The addresses that it has learned survive a restart.
    let known = six.segment(5).membership();
    six.stop_node(5).await;
    six.start_node(5).await;
    assert_eq!(six.segment(5).membership(), known);
    let addresses = known.unwrap().members.into_iter().map(|member| member.address);
    assert_eq!(addresses.collect::<Vec<_>>(), six.addresses);
}

/// The six addresses are the same as before, but two of the nodes have swapped theirs.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_that_have_swapped_their_addresses_are_not_taken_for_each_other() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    writer.appender.look_at(six.addresses.clone());
    writer.commit(1).await;
    six.stop_node(0).await;
    six.stop_node(1).await;
    six.addresses.swap(0, 1);
    six.start_node(0).await;
    six.start_node(1).await;
    // With two other nodes away, each commit needs both.
    six.stop_node(4).await;
    six.stop_node(5).await;
    let end = writer.commit(2).await;
    let stats = writer.appender.stats();
    for index in 0..2 {
        let node = six.segment(index);
        let seen = stats
            .iter()
            .find(|segment| segment.member.segment == node.id())
            .unwrap();
        assert_eq!(seen.member.address, six.addresses[index]);
        assert_eq!((seen.state, seen.scl), (LaneState::Streaming, end));
    }
    // The other nodes find them too.
    wait_for("both are heard by the third", || {
        let peers = six.segment(2).peers();
        let hears = |name: &str| peers.iter().any(|(node, scl)| node.0 == name && *scl >= end);
        hears("node-0") && hears("node-1")
    })
    .await;
}

/// Answers every peer as a segment other than the one it asks for, and claims to have log that no node has.
struct Impostor {
    poses_as: SegmentId,
    asked: Arc<AtomicU64>,
}

#[tonic::async_trait]
impl Peer for Impostor {
    type PullLogStream = BoxStream<v1::LogChunk>;

    async fn gossip(&self, _question: Request<v1::PeerQuestion>) -> Result<Response<v1::PeerState>, Status> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(v1::PeerState {
            segment: uuid_to_wire(self.poses_as.0),
            scl: u64::MAX,
            ..v1::PeerState::default()
        }))
    }

    async fn pull_log(
        &self,
        _request: Request<v1::PullLogRequest>,
    ) -> Result<Response<Self::PullLogStream>, Status> {
        Err(Status::unimplemented("it has no log"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn whoever_answers_at_a_members_address_does_not_speak_for_another_member() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    writer.commit(1).await;
    let asked = Arc::new(AtomicU64::new(0));
    let impostor = Impostor {
        poses_as: six.segment(4).id(),
        asked: Arc::clone(&asked),
    };
    six.stop_node(4).await;
    six.stop_node(5).await;
    let address = six.addresses[5].parse().unwrap();
    let server = Server::builder().add_service(PeerServer::new(impostor));
    let serving = tokio::spawn(server.serve(address));
    wait_for("the impostor is asked", || asked.load(Ordering::Relaxed) >= 20).await;
    for index in 0..4 {
        let peers = six.segment(index).peers();
        assert!(peers.iter().all(|(_, scl)| *scl < Lsn::MAX), "{peers:?}");
    }
    serving.abort();
}
