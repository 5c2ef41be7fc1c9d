//! A donor's side of snapshot streams, as a peer sees it.

use proto::frames::{FrameReader, MAX_FRAME_BYTES, SNAPSHOT_FIRST_BYTE, write_frame};
use proto::v1;
use quorum::RequestContext;
use storage_service::node::Node;
use tls::{Connection, Tls};
use tokio::io::AsyncWriteExt;
use tonic::Code;

use crate::authority::{self, authority, tls};
use crate::derived_support::BASE;
use crate::six_nodes::Six;

async fn ask(node: &Node, tls: Option<Tls>, request: &v1::PullSnapshotRequest) -> FrameReader<Connection> {
    let address = node.address().to_string();
    let mut connection = tls::connect(&address, tls.as_ref()).await.unwrap();
    connection.write_u8(SNAPSHOT_FIRST_BYTE).await.unwrap();
    write_frame(&mut connection, request).await.unwrap();
    FrameReader::new(connection)
}

async fn next(chunks: &mut FrameReader<Connection>) -> v1::SnapshotChunk {
    chunks.read(MAX_FRAME_BYTES).await.unwrap().expect("a chunk")
}

async fn first_answer(node: &Node, tls: Option<Tls>, request: &v1::PullSnapshotRequest) -> v1::SnapshotChunk {
    let mut chunks = ask(node, tls, request).await;
    loop {
        let chunk = next(&mut chunks).await;
        if chunk != v1::SnapshotChunk::default() {
            return chunk;
        }
    }
}

/// Has the first node make a snapshot. Returns the request for its files.
async fn request_for_files(six: &Six) -> v1::PullSnapshotRequest {
    let segment = six.segment(0);
    let mut view = segment.subscribe();
    let started = view
        .wait_for(|view| view.started.is_some())
        .await
        .unwrap()
        .started;
    let context = RequestContext {
        volume: segment.volume().unwrap(),
        epoch: started,
        membership_version: segment.membership().unwrap().version,
        segment: segment.id(),
    };
    let request = v1::PullSnapshotRequest {
        context: Some(context.into()),
        log_begin: BASE.0,
        ..Default::default()
    };
    let answer = first_answer(six.node(0), None, &request).await;
    v1::PullSnapshotRequest {
        snapshot: answer.listing.expect("a listing").snapshot,
        ..request
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compute_cannot_ask_for_a_snapshot() {
    let scratch = tempfile::tempdir().unwrap();
    let pki = scratch.path().join("pki");
    authority(&pki);
    let node = authority::start(scratch.path(), |config| config.tls = tls(&pki, &pki, "node")).await;
    for (name, code) in [
        ("compute", Code::PermissionDenied),
        // The request is admitted, and only then refused because it is empty.
        ("node", Code::InvalidArgument),
    ] {
        let answer = first_answer(&node, tls(&pki, &pki, name), &v1::PullSnapshotRequest::default()).await;
        assert_eq!(
            answer.failure.map(|failure| failure.code.into()),
            Some(code),
            "{name}"
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_donor_shows_that_it_is_alive_until_it_stops() {
    let mut six = Six::start_with(|config| config.derived.copy_bytes_per_second = 1).await;
    let _writer = six.import().await;
    let mut chunks = ask(six.node(0), None, &request_for_files(&six).await).await;
    // A stream that ends has one empty chunk, too.
    let mut empty_in_a_row = 0;
    while empty_in_a_row < 2 {
        let is_empty = next(&mut chunks).await == v1::SnapshotChunk::default();
        empty_in_a_row = if is_empty { empty_in_a_row + 1 } else { 0 };
    }
    six.stop_node(0).await;
    let mut later_chunks = 0;
    while let Ok(Some(_)) = chunks.read::<v1::SnapshotChunk>(MAX_FRAME_BYTES).await {
        later_chunks += 1;
        assert!(later_chunks < 30, "the thread of a stopped node goes on");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_snapshot_is_refused() {
    let six = Six::start().await;
    let _writer = six.import().await;
    let request = request_for_files(&six).await;
    assert_eq!(first_answer(six.node(0), None, &request).await.refused, None);
    let release = v1::PullSnapshotRequest {
        first_file: u32::MAX,
        ..request.clone()
    };
    let mut chunks = ask(six.node(0), None, &release).await;
    while let Some(chunk) = chunks.read::<v1::SnapshotChunk>(MAX_FRAME_BYTES).await.unwrap() {
        assert_eq!(chunk, v1::SnapshotChunk::default());
    }
    let refused = first_answer(six.node(0), None, &request).await.refused;
    assert!(refused.unwrap().message.contains("is no longer kept"));
}
