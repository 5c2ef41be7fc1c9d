//! Whole volumes on nodes with many segments: placement, discovery, closed segments, directories of earlier versions.

use std::fs;
use std::time::Duration;

use client::{
    ClientConfig, CreateError, NodeAdmin, TakeError, Taken, control_file, create_volume, locate_volume,
    observe_volume, probe, take_volume,
};
use quorum::segment::{ANY_CLUSTER, CreateRequest};
use quorum::slots::{SavedSlots, SlotsVersion};
use storage_service::node::{Condition, Node, NodeConfig};
use types::{Lsn, Membership, SegmentMember};

use crate::many_segments::{open_segments, wait_for};
use crate::six_nodes::{Six, Writer, request, silently};

fn patient(six: &Six) -> ClientConfig {
    ClientConfig::parse(&six.addresses.join(",")).unwrap()
}

/// Returns the end of the log of a node's only segment, without opening it.
fn scl(node: &Node) -> Lsn {
    match &node.segments().list()[0].condition {
        Condition::Open(open) => open.segment.log().scl(),
        Condition::Closed(closed) => closed.meta.scl,
        _ => panic!("the segment is unusable"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_directory_of_an_earlier_version_is_taken_over_after_a_crash_at_any_step() {
    const PARTS: [&str; 5] = ["log", "derived", "slots", "reserve", "segment.meta"];
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    six.wait_for_log(0, end).await;
    let context = writer.attachment.context(six.segment(0).id());
    drop(writer);
    let version = SlotsVersion { epoch: 1, number: 7 };
    six.segment(0)
        .adopt_slots(SavedSlots {
            version,
            ..Default::default()
        })
        .unwrap();
    let mut config = six.node(0).segments().config().clone();
    config.listen = "127.0.0.1:0".to_owned();
    // No peer can repair what gets lost.
    for index in 0..6 {
        six.stop_node(index).await;
    }
    let data = &config.data;
    let dir = data.join("segments").join(context.segment.to_string());
    fs::remove_file(dir.join("volume.json")).unwrap();
    // The steps are the node's file, the segment's directory, and one rename for each part.
    for steps_done in 0..=PARTS.len() + 2 {
        for part in &PARTS[steps_done.saturating_sub(2)..] {
            fs::rename(dir.join(part), data.join(part)).unwrap();
        }
        fs::remove_dir(data.join("retired")).unwrap();
        if steps_done < 2 {
            fs::remove_dir_all(data.join("segments")).unwrap();
        }
        if steps_done < 1 {
            fs::remove_file(data.join("node.json")).unwrap();
        }
        let node = Node::start(config.clone()).await.unwrap();
        let open = node.segments().find(&context).await.unwrap();
        open.segment.with_machine(|machine| {
            assert_eq!(
                (machine.trouble(), machine.scl(), machine.started()),
                (None, end, context.epoch)
            )
        });
        assert_eq!(open.segment.slots_version(), Some(version));
        assert_eq!(open.derived.wait_indexed(end, Duration::from_secs(60)).await, end);
        assert!(PARTS.iter().all(|part| !data.join(part).exists()));
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn idle_segments_close_and_open_for_a_peer_that_lacks_log_and_for_a_server() {
    let mut six = Six::start_with(|config| config.close_after = Duration::from_millis(500)).await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    wait_for("the last node has the log", || scl(six.node(5)) == end).await;
    six.stop_node(5).await;
    let end = writer.commit(2).await;
    // With the next record, the nodes learn that this one is durable.
    let last = writer.commit(3).await;
    drop(writer);
    wait_for("five segments are closed", || {
        (0..5).all(|index| open_segments(six.node(index)) == 0)
    })
    .await;
    for report in &probe(&patient(&six)).await.unwrap()[..5] {
        assert!(report.segments()[0].is_closed, "a listing opens nothing");
    }

    // Requests keep the last segment open. Its gossip opens the others only until it has their log.
    six.start_node(5).await;
    let segments = six.node(5).segments().clone();
    let requests = tokio::spawn(async move {
        let volume = segments.list()[0].volume().unwrap();
        loop {
            segments.open_volume(volume).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    wait_for("the last node has caught up", || scl(six.node(5)) >= end).await;
    wait_for("its peers are closed again", || {
        (0..5).all(|index| open_segments(six.node(index)) == 0)
    })
    .await;
    requests.abort();

    let config = patient(&six);
    let located = locate_volume(&config).await.unwrap();
    assert!(
        located
            .members()
            .take(5)
            .all(|(_, status)| status.lease_remaining.is_zero()),
        "opening renews no lease"
    );
    control_file(&config).await.unwrap();
    let Ok(Taken::Ready(ready)) = take_volume(&config, request(2), &silently).await else {
        panic!("the volume was not taken")
    };
    assert_eq!(ready.attachment.start_lsn(), last);
    Writer::new(&ready, &config).commit(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn members_are_found_from_a_former_members_node_and_beside_a_silent_spare() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    six.wait_for_log(1, end).await;
    let attachment = writer.attachment.clone();
    drop(writer);
    let scratch = tempfile::tempdir().unwrap();
    let former = crate::authority::start(scratch.path(), |_| ()).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config =
        ClientConfig::parse(&format!("{},{}", former.address(), silent.local_addr().unwrap())).unwrap();
    let volume = attachment.volume;
    config.volume = Some(volume);

    // Its outdated membership names only two of today's members.
    let admin = NodeAdmin::new(&config.nodes[0], &config.transport).unwrap();
    let segment = admin.new_segment(volume, None, 0).await.unwrap();
    let mut members = attachment.membership.members[..3].to_vec();
    members[0] = SegmentMember {
        segment,
        address: config.nodes[0].clone(),
        ..members[0].clone()
    };
    let membership = Membership::first(members);
    admin
        .assign_segment(CreateRequest {
            volume,
            system_identifier: ANY_CLUSTER,
            membership,
            segment,
        })
        .await
        .unwrap();

    let located = locate_volume(&config).await.unwrap();
    assert_eq!(located.members().count(), 6);
    assert_eq!(
        observe_volume(&config).await.unwrap().membership.members,
        attachment.membership.members
    );
    let Ok(Taken::Ready(ready)) = take_volume(&config, request(1), &silently).await else {
        panic!("the volume was not taken")
    };
    assert_eq!(ready.attachment.membership.members, attachment.membership.members);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_new_volume_takes_two_usable_nodes_of_each_zone_and_an_unfinished_one_is_replaced() {
    let six = Six::start().await;
    let scratch = tempfile::tempdir().unwrap();
    let spare = NodeConfig::new(
        "spare",
        "az0",
        "127.0.0.1:0".to_owned(),
        scratch.path().to_owned(),
    );
    let spare = Node::start(spare).await.unwrap();
    let mut config = patient(&six);
    config
        .nodes
        .extend([spare.address().to_string(), "127.0.0.1:1".to_owned()]);
    let name = "shop".parse().unwrap();
    six.node(0).segments().set_draining(true).unwrap();
    let volume = create_volume(&config, ANY_CLUSTER, Some(&name), &silently)
        .await
        .unwrap();
    config.volume = Some(volume);
    let members = locate_volume(&config).await.unwrap().membership.members;
    let nodes: Vec<&str> = members.iter().map(|member| member.node.0.as_str()).collect();
    assert_eq!(nodes, ["node-1", "node-2", "node-3", "node-4", "node-5", "spare"]);
    assert!(matches!(
        create_volume(&config, ANY_CLUSTER, None, &silently).await,
        Err(CreateError::Exists(_))
    ));

    // One member never got the membership, and was freed.
    let admin = NodeAdmin::new(&members[0].address, &config.transport).unwrap();
    admin.delete_segment(volume, members[0].segment).await.unwrap();
    let taken = take_volume(&config, request(1), &silently).await;
    assert!(
        matches!(taken, Err(TakeError::NoVolume { unfinished: Some(_) })),
        "{taken:?}"
    );
    create_volume(&config, ANY_CLUSTER, None, &silently)
        .await
        .unwrap();
    let located = locate_volume(&config).await.unwrap();
    assert_eq!((located.members().count(), located.name()), (6, Some(&name)));
    assert_eq!(spare.segments().list().len(), 1);

    config.volume = None;
    six.node(0).segments().set_draining(false).unwrap();
    six.node(5).segments().set_draining(true).unwrap();
    assert!(matches!(
        create_volume(&config, ANY_CLUSTER, None, &silently).await,
        Err(CreateError::TooFewZones(_))
    ));
}
