//! A record whose transfer takes longer than a node may be silent.
//!
//! Any SQL user can write one (`pg_logical_emit_message`), and all commits wait for it. When the writer mistook the
//! transfer for silence, it opened a new stream and sent the record again from the beginning, forever.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::{
    AppendLimits, Appender, Attachment, ClientConfig, NoWalSource, NodeAdmin, OwnFiles, Source, TakeRequest,
    Taken, Timeouts, WalBatch, import_base, take_volume,
};
use futures::stream;
use quorum::segment::CreateRequest;
use storage_service::node::{Node, NodeConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use types::{
    AzName, Base, ComputeId, ContentItem, Membership, NodeName, Owner, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, WalWriter, control_file};

const LINK_BYTES_PER_SECOND: usize = 8 << 20;
/// The size of the record, whose transfer takes twice as long as a node may be silent.
const RECORD_BYTES: usize = 32 << 20;
const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(1),
    request: Duration::from_secs(1),
    quorum: Duration::from_secs(60),
    stall: Duration::from_secs(30),
};

/// Forwards everything that arrives at the returned address to the node, at the speed of the link.
async fn slow_link(node: SocketAddr) -> SocketAddr {
    const TURN: Duration = Duration::from_millis(5);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("its address");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
            let node = TcpStream::connect(node).await.expect("the node");
            let (mut from_node, mut to_node) = node.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await });
            tokio::spawn(async move {
                let mut buffer = vec![0; LINK_BYTES_PER_SECOND / 1000 * TURN.as_millis() as usize];
                let mut turns = tokio::time::interval(TURN);
                while let Ok(bytes @ 1..) = from_client.read(&mut buffer).await {
                    if to_node.write_all(&buffer[..bytes]).await.is_err() {
                        break;
                    }
                    turns.tick().await;
                }
            });
        }
    });
    address
}

/// Creates a volume on one node, which the client reaches at `address`.
async fn volume(address: SocketAddr) -> (ClientConfig, Attachment) {
    let mut config = ClientConfig::parse(&address.to_string()).expect("an address");
    config.transport.timeouts = TIMEOUTS;
    let admin = NodeAdmin::new(&config.nodes[0], &client::Transport::default()).expect("an address");
    let volume = VolumeId::random();
    let segment = admin.new_segment(volume, None, 0).await.expect("a segment");
    let request = CreateRequest {
        volume,
        system_identifier: FACTS.system_identifier,
        membership: Membership::first(vec![SegmentMember {
            segment,
            node: NodeName("a".to_owned()),
            az: AzName("az1".to_owned()),
            address: address.to_string(),
            way: Way::Stays,
            share: Share::WHOLE,
        }]),
        segment,
    };
    admin.assign_segment(request).await.expect("a member");
    let request = TakeRequest {
        owner: Owner {
            compute: ComputeId(Uuid::new_v4()),
            description: "test".to_owned(),
        },
        last_held_epoch: 0,
        force: false,
        expected_system_identifier: Some(FACTS.system_identifier),
        files: OwnFiles::Cache,
    };
    let taken = take_volume(&config, request, &|_| ()).await.expect("the volume");
    let Taken::Empty(empty) = taken else {
        panic!("a new volume has content")
    };
    let control_file = ContentItem::ControlFile(control_file(&FACTS));
    let source = Source {
        base: Base {
            id: Uuid::new_v4(),
            lsn: BASE,
        },
        facts: FACTS,
        bytes: 0,
        items: stream::iter([Ok(control_file)]),
    };
    let imported = import_base(&config, *empty, source, &|_| ())
        .await
        .expect("a base");
    (config, imported.ready.attachment)
}

fn batch(previous_end: types::Lsn, record: RawRecord) -> WalBatch {
    WalBatch {
        previous_end,
        end: record.end,
        records: record.bytes,
        gaps: Vec::new(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_that_takes_longer_than_a_node_may_be_silent_is_sent_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    let node = Node::start(NodeConfig::new("a", "az1", "127.0.0.1:0".to_owned(), data))
        .await
        .expect("a node");
    let (config, attachment) = volume(slow_link(node.address()).await).await;
    let start = attachment.vdl;
    let appender = Appender::start(
        attachment,
        start,
        Arc::new(NoWalSource),
        AppendLimits::DEFAULT,
        config.transport,
    )
    .expect("an appender");

    let mut writer = WalWriter::new(FACTS, start);
    let large = writer.logical_message(RECORD_BYTES);
    let large_end = large.end;
    let small = writer.logical_message(10);
    let end = small.end;
    appender.append(batch(start, large));
    appender.append(batch(large_end, small));
    tokio::time::timeout(Duration::from_secs(60), appender.wait_durable(end))
        .await
        .expect("both records become durable")
        .expect("nobody takes the volume");

    let stats = appender.stats();
    assert_eq!(stats[0].retransmitted_bytes, 0, "{stats:?}");
    node.stop().await;
}
