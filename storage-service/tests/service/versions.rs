//! Nodes, clients and volumes whose versions do not fit together.

use std::fs;
use std::time::Duration;

use client::{CallError, NodeStatus, probe};
use proto::v1;
use quorum::succession::{Announcement, ServerReport, ServerState};
use types::{ClusterFacts, ComputeId, PgMajor};

use crate::derived_support::FACTS;
use crate::six_nodes::Six;

/// Returns a segment's metadata file with one byte changed in both copies, and valid checksums.
fn with_byte(file: &[u8], at: impl Fn(usize) -> usize, value: u8) -> Vec<u8> {
    let mut copy = file[..file.len() / 2].to_vec();
    let length = u32::from_le_bytes(*copy.last_chunk().unwrap()) as usize;
    copy[at(length)] = value;
    let crc = crc32c::crc32c(&copy[20..length]);
    copy[16..20].copy_from_slice(&crc.to_le_bytes());
    copy.repeat(2)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_leaves_a_segment_of_a_later_release_as_it_is() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    six.wait_for_log(0, end).await;
    drop(writer);
    let path = six
        .directory(0)
        .join(format!("segments/{}/segment.meta", six.segment(0).id()));
    let mut config = six.config();
    config.volume = six.segment(0).volume();
    config.transport.timeouts = client::Timeouts::default();
    // No peer can repair what gets lost.
    for index in 0..6 {
        six.stop_node(index).await;
    }
    let original = fs::read(&path).unwrap();
    let mut status_with = async |file: Vec<u8>| {
        fs::write(&path, &file).unwrap();
        six.start_node(0).await;
        let mut node = probe(&config).await.unwrap().remove(0).outcome.unwrap();
        six.stop_node(0).await;
        node.segments.remove(0)
    };
    for (file, reason) in [
        (with_byte(&original, |_| 8, 99), "segment metadata has format 99"),
        (
            with_byte(&original, |length| length - 36, 99),
            "PostgreSQL 99 is not supported",
        ),
    ] {
        let message = status_with(file.clone()).await.message;
        assert!(
            message.contains(&format!("needs a newer quorumd: {reason}")),
            "{message}"
        );
        assert_eq!(fs::read(&path).unwrap(), file);
    }
    assert_eq!(status_with(original).await.scl, end);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_warns_of_a_server_whose_minor_release_was_not_tested() {
    let six = Six::start().await;
    let writer = six.import().await;
    let (segment, compute) = (six.segment(0), ComputeId::random());
    let mut config = six.config();
    config.transport.timeouts = client::Timeouts::default();
    let warnings_for = async |version| {
        let report = ServerReport {
            name: "db1".to_owned(),
            version,
            ..ServerReport::new(compute, ServerState::Streaming)
        };
        let announcement = Announcement {
            report,
            lease: Duration::ZERO,
        };
        segment
            .announce(&writer.attachment.context(segment.id()), announcement, true)
            .unwrap();
        let mut node = probe(&config).await.unwrap().remove(0).outcome.unwrap();
        node.segments.remove(0).warnings.join("\n")
    };
    assert_eq!(warnings_for(150_000 + PgMajor::V15.tested_minor()).await, "");
    assert!(warnings_for(150_099).await.contains("the server db1 has 15.99"));
}

#[test]
fn a_client_says_which_side_needs_the_upgrade() {
    let problem = |version, oldest_client_version| {
        let reply = v1::StatusReply {
            version,
            oldest_client_version,
            ..Default::default()
        };
        NodeStatus::try_from(reply)
            .err()
            .map(|error| CallError::from(error).to_string())
    };
    let own = proto::VERSION;
    assert!(problem(own - 1, 0).unwrap().ends_with("upgrade quorumd"));
    assert!(
        problem(own + 1, own + 1)
            .unwrap()
            .ends_with("upgrade the extension and quorumctl")
    );
    assert_eq!(problem(own + 1, own), None);
}

#[test]
fn an_unknown_major_version_is_named() {
    let wire = v1::ClusterFacts {
        pg_major: 99,
        ..FACTS.into()
    };
    let message = ClusterFacts::try_from(wire).unwrap_err().to_string();
    assert!(
        message.contains("newer release of pg_quorum: PostgreSQL 99"),
        "{message}"
    );
}

/// Such a node would take the log that a peer offers, and replay it as PostgreSQL 15's.
#[test]
fn a_node_of_protocol_version_2_can_read_only_the_facts_of_15() {
    for pg_major in PgMajor::ALL {
        let facts = ClusterFacts { pg_major, ..FACTS };
        let mut wire = v1::ClusterFacts::from(facts);
        assert_eq!(ClusterFacts::try_from(wire), Ok(facts));
        wire.wal_segment_bytes = None;
        assert_eq!(ClusterFacts::try_from(wire).is_ok(), pg_major == PgMajor::V15);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_old_writer_cannot_erase_the_shares() {
    let six = Six::start().await;
    let (config, two) = (six.config(), "2".parse().unwrap());
    let volume = client::create_volume_with_shares(&config, FACTS.system_identifier, None, two, &|_| {});
    let volume = volume.await.unwrap();
    let writer = six.import_into_created().await;
    let (segment, membership) = (six.segment(0), writer.attachment.membership.clone());
    assert!(
        v1::Membership::from(membership.clone()).members.is_empty(),
        "an old program finds no members"
    );

    let epoch = types::Epoch {
        number: 99,
        writer: uuid::Uuid::new_v4(),
    };
    let context = quorum::RequestContext {
        volume,
        epoch,
        ..writer.attachment.context(segment.id())
    };
    let old_promise = v1::PromiseRequest {
        context: Some(context.into()),
        owner: Some(writer.attachment.owner.clone().into()),
        force: true,
        ..Default::default()
    };
    let address = format!("http://{}", config.nodes[0]);
    let mut node = v1::segment_client::SegmentClient::connect(address).await.unwrap();
    let failure = node.promise(old_promise).await.unwrap_err();
    assert!(failure.message().contains("upgrade pg_quorum"), "{failure}");
    assert_eq!(segment.subscribe().borrow().promised, writer.attachment.epoch);
    assert_eq!(segment.membership(), Some(membership));
}
