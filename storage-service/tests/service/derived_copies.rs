//! Snapshots on their way from one node to another, and the scrub's position, without a network.

use std::io::Read;
use std::time::Duration;

use storage_service::derived::{IncomingSnapshot, LentSnapshot, MAX_SNAPSHOTS};
use storage_service::log::DiskPressure;
use types::{Lsn, SegmentId};
use uuid::Uuid;

use crate::derived_damage::{BLOCKS, node_with_a_table, noise, table};
use crate::derived_support::{BASE, Node, wait_until};

const DONOR: SegmentId = SegmentId(Uuid::from_u128(7));

fn next_content(snapshot: &LentSnapshot, incoming: &IncomingSnapshot) -> (Vec<u8>, u32) {
    let mut content = Vec::new();
    let mut file = snapshot
        .open(&snapshot.listing.files[incoming.next_file()])
        .unwrap();
    file.read_to_end(&mut content).unwrap();
    let checksum = crc32c::crc32c(&content);
    (content, checksum)
}

fn copy_all(snapshot: &LentSnapshot, to: &Node) -> IncomingSnapshot {
    let mut incoming = to.derived.begin_copy(DONOR, snapshot.listing.clone()).unwrap();
    while !incoming.is_complete() {
        let (content, checksum) = next_content(snapshot, &incoming);
        incoming.receive(&content, Some(checksum)).unwrap();
    }
    incoming
}

#[test]
fn a_copy_takes_only_whole_files_and_goes_on_after_a_restart_in_each() {
    let (donor, mut node) = (node_with_a_table(), node_with_a_table());
    let snapshot = donor.derived.lend_snapshot(BASE).unwrap();
    node.derived.discard().unwrap();
    let mut incoming = node.derived.begin_copy(DONOR, snapshot.listing.clone()).unwrap();
    for file in 0..snapshot.listing.files.len() {
        let (content, checksum) = next_content(&snapshot, &incoming);
        assert!(incoming.receive(&content, Some(checksum ^ 1)).is_err());
        assert!(incoming.receive(&[&content[..], &[0]].concat(), None).is_err());
        incoming.receive(&content[..content.len() / 2], None).unwrap();
        node.reopen();
        incoming = node.derived.resume_copy().unwrap();
        assert_eq!((incoming.donor, incoming.next_file()), (DONOR, file));
        incoming.receive(&content, Some(checksum)).unwrap();
        assert_eq!(node.derived.stats().copy.copied_bytes, incoming.whole_bytes());
    }
    let record = node.writer.full_page(table(), 0, 9);
    let end = node.append(record);
    node.derived
        .finish_copy(incoming, donor.derived.base().unwrap().base, BASE)
        .unwrap();
    let node = node.restart();
    assert_eq!(node.fill(table(), 0, end), Some(9));
    for block in 1..BLOCKS {
        assert_eq!(
            node.page(table(), block, end),
            donor.page(table(), block, donor.end())
        );
    }
}

#[test]
fn a_copy_replaces_the_store_only_if_it_covers_the_members_share() {
    let (donor, node) = (Node::new(), Node::new());
    let (base, half) = (node.derived.base().unwrap().base, "0/2".parse().unwrap());
    donor.derived.narrow(half);
    wait_until("the donor has narrowed", || {
        donor
            .derived
            .base()
            .is_some_and(|base| base.share == half && !base.is_narrowing)
    });
    for (share, fits) in [("0/1", false), ("1/2", false), ("3/4", false), ("2/4", true)] {
        let incoming = copy_all(&donor.derived.lend_snapshot(BASE).unwrap(), &node);
        let finished = node
            .derived
            .finish_copy_of_share(incoming, base, BASE, share.parse().unwrap());
        assert_eq!(finished.is_ok(), fits, "{share}: {finished:?}");
        assert_eq!(node.derived.share() == Some(half), fits);
    }
}

#[test]
fn a_copy_replaces_the_store_only_if_it_fits_the_log() {
    let (ahead, level, node) = (node_with_a_table(), Node::new(), Node::new());
    let base = node.derived.base().unwrap().base;
    let other = types::Base {
        id: Uuid::nil(),
        ..base
    };
    assert!(level.derived.lend_snapshot(BASE + 8).is_err());
    for (donor, base, log_begin, fits) in [
        (&ahead, base, BASE, false),
        (&level, other, BASE, false),
        (&level, base, BASE + 8, false),
        (&level, base, BASE, true),
    ] {
        let incoming = copy_all(&donor.derived.lend_snapshot(BASE).unwrap(), &node);
        assert_eq!(
            node.derived.log_floor(),
            Lsn::INVALID,
            "the log is kept meanwhile"
        );
        let finished = node.derived.finish_copy(incoming, base, log_begin);
        assert_eq!(finished.is_ok(), fits, "{finished:?}");
        assert_eq!(node.derived.applied_lsn(), BASE);
        assert!(node.derived.log_floor().is_valid());
        assert_eq!(
            node.directory.path().read_dir().unwrap().count(),
            2,
            "one store and its name"
        );
    }
}

#[test]
fn a_peer_cannot_name_files_outside_the_copy() {
    let node = Node::new();
    let good = node.derived.lend_snapshot(BASE).unwrap().listing.clone();
    for path in [
        "../../CURRENT",
        "/etc/passwd",
        "a/../../b",
        "a//b",
        "",
        ".",
        &good.files[1].path,
    ] {
        let mut listing = good.clone();
        listing.files[0].path = path.to_owned();
        assert!(node.derived.begin_copy(DONOR, listing).is_err(), "{path}");
        assert!(node.derived.resume_copy().is_none(), "{path}");
    }
}

#[test]
fn snapshots_give_way_to_the_log() {
    let mut node = Node::new();
    let directory = node.directory.path().join("snapshots");
    let on_disk = || directory.read_dir().map_or(0, Iterator::count);
    let lend = || node.derived.lend_snapshot(BASE);
    let mut in_use: Vec<_> = (0..MAX_SNAPSHOTS).map(|_| lend().unwrap()).collect();
    assert!(lend().is_err());
    let unused = in_use.pop().unwrap().listing.id;
    lend().unwrap();
    assert!(node.derived.lent_snapshot(unused).is_err());
    for (pressure, left) in [
        (DiskPressure::Low, 4),
        (DiskPressure::Short, 3),
        (DiskPressure::Full, 0),
    ] {
        node.derived.expire_snapshots(pressure);
        assert_eq!(on_disk(), left, "{pressure:?}");
    }

    lend().unwrap();
    node.settings.snapshot_expiry = Duration::ZERO;
    node.reopen();
    let _in_use = node.derived.lend_snapshot(BASE).unwrap();
    node.derived.lend_snapshot(BASE).unwrap();
    node.derived.expire_snapshots(DiskPressure::Low);
    assert_eq!(
        on_disk(),
        1,
        "the one from before the restart and the expired one are gone"
    );
}

#[test]
fn a_scrub_reads_everything_once_although_the_node_restarts_after_each_step() {
    let mut node = Node::new();
    for block in 0..300 {
        let record = node.writer.heap_insert(table(), block, 1, &noise(block));
        node.append(record);
    }
    node.coalesce();
    node.derived.scrub_some(BASE);
    assert_eq!(
        node.derived.stats().scrub.read_bytes,
        0,
        "a new segment is not due"
    );
    std::fs::write(node.directory.path().join("scrub.json"), "torn").unwrap();
    for step in 0..9 {
        node.reopen();
        node.derived.scrub_some(BASE);
        assert!(step > 3 || node.derived.stats().scrub.completed_at == 0);
    }
    let scrub = node.derived.stats().scrub;
    let all = node.end().bytes_since(BASE) + 300 * 8192;
    assert!(
        (all..all + 50_000).contains(&scrub.read_bytes),
        "{scrub:?}, {all}"
    );
    assert!(scrub.completed_at > 0 && scrub.findings == 0, "{scrub:?}");
}
