//! The parts of a clone: the choice of the fork, shared log files, and pages from after the fork.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use client::{NewClone, clone_volume};
use quorum::fork::{Fork, ForkError, Offer};
use quorum::segment::{Assignment, Granted};
use quorum::writer::heal::halved;
use storage_service::derived::OpenSnapshot;
use storage_service::derived::store::{Space, StoreBatch};
use storage_service::disk::RealDisk;
use storage_service::log::{AppendBatch, Needs};
use storage_service::node::Segments;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use types::{
    AzName, Base, Lsn, Membership, NodeName, PageKey, SegmentId, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, Node, WalWriter, main_fork};
use crate::log_support::{Place, batch, epoch, history};
use crate::six_nodes::Six;

fn segment(number: u128) -> SegmentId {
    SegmentId(Uuid::from_u128(number))
}

/// Returns the offer of member `number`, whose clone is number + 100. Positions count from the base.
fn offer(number: u128, epochs: &[(u64, u64)], scl: u64) -> Offer {
    let epochs: Vec<_> = epochs
        .iter()
        .map(|&(epoch, start)| (epoch, BASE + start))
        .collect();
    Offer {
        original: segment(number),
        segment: segment(number + 100),
        log: Granted {
            history: history(&epochs),
            scl: BASE + scl,
            base: Some(Base {
                id: Uuid::nil(),
                lsn: BASE,
            }),
            vdl: BASE,
            membership: Membership::first(Vec::new()),
            facts: Some(FACTS),
        },
        pages_at: Some(BASE),
        end: BASE + scl,
    }
}

/// Chooses among members 1 to 5, and the following ones with these ways. Returns the fork's position and its members, with 0
/// for an absent one.
fn choose(ways: &[Way], offers: &[Offer], until: Option<u64>) -> Result<(u64, Vec<u128>), ForkError> {
    let members = (1..)
        .zip([Way::Stays; 5].iter().chain(ways))
        .map(|(number, &way)| SegmentMember {
            segment: segment(number),
            node: NodeName(number.to_string()),
            az: AzName(String::new()),
            address: String::new(),
            way,
            share: Share::WHOLE,
        });
    let (membership, until) = (
        Membership::first(members.collect()),
        until.map(|until| BASE + until),
    );
    let fork = Fork::choose(VolumeId::random(), &membership, offers, until, || segment(0))?;
    assert!(!fork.membership.is_joint());
    let members = fork
        .membership
        .members
        .iter()
        .map(|member| member.segment.0.as_u128());
    Ok((fork.lsn().bytes_since(BASE), members.collect()))
}

#[test]
fn a_fork_across_a_failover_follows_the_new_writer() {
    let mut offers = [1, 2, 3].map(|number| offer(number, &[(1, 0)], 900)).to_vec();
    assert_eq!(choose(&[Way::Stays], &offers, None), Err(ForkError::NoQuorum));
    offers.push(offer(5, &[(1, 0), (2, 400)], 600));
    assert_eq!(
        choose(&[Way::Stays], &offers, None),
        Ok((600, vec![101, 102, 103, 0, 105, 0]))
    );
    // The records of the two logs end in different places.
    for (offer, end) in offers.iter_mut().zip([496, 496, 496, 480]) {
        offer.end = BASE + end;
    }
    assert_eq!(choose(&[Way::Stays], &offers, Some(500)).unwrap().0, 480);
}

#[test]
fn a_member_takes_part_in_a_fork_only_if_it_covers_its_share_there() {
    let members = (1..=6).map(|number| SegmentMember {
        segment: segment(number),
        node: NodeName(number.to_string()),
        az: AzName((number % 3).to_string()),
        address: String::new(),
        way: Way::Stays,
        share: Share::WHOLE,
    });
    let (whole, volume) = (Membership::first(members.collect()), VolumeId::random());
    let split = halved(&whole).unwrap();
    let mut offers = [1, 2, 3, 4, 5, 6].map(|number| offer(number, &[(1, 0)], 400));
    for (of_fork, of_member, fits) in [(&split, &whole, true), (&whole, &split, false)] {
        let fork = Fork::choose(volume, of_fork, &offers, None, || segment(0)).unwrap();
        offers[0].log.membership = of_member.clone();
        let assignment = Assignment {
            volume,
            system_identifier: 1,
            membership: fork.membership.clone(),
        };
        assert_eq!(
            fork.meta(&offers[0], NodeName("1".to_owned()), assignment)
                .is_some(),
            fits
        );
    }
}

#[test]
fn a_fork_of_a_joint_membership_takes_the_set_that_has_the_log_and_most_pages() {
    let joint = [Way::Leaves, Way::Joins];
    let mut offers = [6, 1, 2, 3, 4, 7].map(|number| offer(number, &[(1, 0)], 400));
    assert_eq!(choose(&joint, &offers[..4], None), Err(ForkError::NoQuorum));
    offers[5].pages_at = None;
    assert_eq!(
        choose(&joint, &offers, None),
        Ok((400, vec![101, 102, 103, 104, 0, 106]))
    );
    offers[5].log.scl = BASE + 500;
    assert_eq!(
        choose(&joint, &offers, None),
        Ok((500, vec![101, 102, 103, 104, 0, 107]))
    );
}

#[test]
fn the_oldest_fork_is_where_four_members_have_pages() {
    let offers = [1, 2, 3, 4, 5, 6].map(|number| Offer {
        pages_at: Some(BASE + 100 * number as u64),
        end: BASE + 400,
        ..offer(number, &[(1, 0)], 900)
    });
    let (until, oldest) = (BASE + 399, BASE + 400);
    assert_eq!(
        choose(&[Way::Stays], &offers, Some(399)),
        Err(ForkError::TooOld { until, oldest })
    );
    assert_eq!(
        choose(&[Way::Stays], &offers, Some(400)),
        Ok((400, vec![101, 102, 103, 104, 0, 0]))
    );
}

fn records(after: Lsn, tuple: &[u8]) -> Vec<RawRecord> {
    let mut writer = WalWriter::new(FACTS, after);
    (1..=4)
        .map(|offset| writer.heap_insert(main_fork(16384), 0, offset, tuple))
        .collect()
}

fn places(root: &Path) -> [Place; 2] {
    ["original", "clone"].map(|name| Place {
        disk: Arc::new(RealDisk),
        dir: root.join(name),
        file_bytes: 64 << 20,
    })
}

const FIRST_FILE: &str = "0000000000000001.log";

#[test]
fn a_log_forks_inside_a_frame_and_forgets_the_originals_later_vdl() {
    let root = tempfile::tempdir().unwrap();
    let [original, clone] = places(root.path());
    let made = records(BASE, b"original");
    let log = original.begin(&history(&[(1, BASE)]));
    log.hot.append(AppendBatch {
        vdl: made[2].end,
        ..batch(epoch(1), BASE, &made[..3])
    });
    log.hot.drain();
    let fork = log.hot.record_end_at_or_below(made[1].end + 9).unwrap();
    assert_eq!(fork, made[1].end);
    log.hot
        .link_into(&clone.dir, segment(1), BASE..fork, fork)
        .unwrap();
    let shared = clone.dir.join(FIRST_FILE);
    let before = fs::read(&shared).unwrap();

    let (cloned, found) = clone.open(&history(&[(1, BASE), (2, fork)]));
    assert!(found.scl == fork && found.vdl <= fork, "{found:?}");
    cloned.run();
    let own = records(fork, b"clone");
    cloned.append(epoch(2), fork, &own);
    log.append(epoch(1), made[2].end, &made[3..]);
    assert_eq!(log.read(BASE).unwrap(), made);
    assert_eq!(cloned.read(BASE).unwrap(), [&made[..2], &own].concat());
    assert_eq!(fs::read(&shared).unwrap(), before);
    assert_eq!(shared.metadata().unwrap().nlink(), 2);
}

#[test]
fn held_log_is_not_trimmed() {
    let root = tempfile::tempdir().unwrap();
    let [place, _] = places(root.path());
    let log = Place {
        file_bytes: 100,
        ..place
    }
    .begin(&history(&[(1, BASE)]));
    let made = records(BASE, b"a file each");
    let end = made
        .chunks(1)
        .fold(BASE, |end, record| log.append(epoch(1), end, record));
    let needs = Needs {
        own: end,
        members: end,
        slots: end,
    };
    let hold = log.hot.hold(made[0].end);
    assert_eq!(log.hot.trim(needs).unwrap(), 1);
    assert_eq!(log.read(made[0].end).unwrap(), made[1..]);
    drop(hold);
    assert_eq!(log.hot.trim(needs).unwrap(), 2);
}

#[test]
fn a_repair_never_writes_to_a_shared_log_file() {
    // In the file's header, and in the first frame.
    for offset in [30, 170] {
        let root = tempfile::tempdir().unwrap();
        let [original, clone] = places(root.path());
        let (made, history) = (records(BASE, b"original"), history(&[(1, BASE)]));
        let log = original.begin(&history);
        log.append(epoch(1), BASE, &made[..1]);
        let end = log.append(epoch(1), made[0].end, &made[1..]);
        let first = log.hot.read_run(BASE, made[0].end, usize::MAX).unwrap().unwrap();
        log.hot.link_into(&clone.dir, segment(1), BASE..end, end).unwrap();
        let shared = original.dir.join(FIRST_FILE);
        fs::File::options()
            .write(true)
            .open(&shared)
            .unwrap()
            .write_all_at(b"damage", offset)
            .unwrap();
        let damaged = fs::read(&shared).unwrap();

        let (cloned, _) = clone.open(&history);
        for hole in cloned.hot.holes() {
            cloned.hot.fill(&hole, vec![first.clone()]).unwrap();
        }
        assert_eq!(cloned.read(BASE).unwrap(), made);
        assert_eq!(fs::read(&shared).unwrap(), damaged);
        assert_ne!(fs::read(clone.dir.join(FIRST_FILE)).unwrap(), damaged);
    }
}

/// A round has written an image, but not its position, when the snapshot is made. The clone's log passes the image's LSN later.
#[test]
fn a_clone_never_serves_an_image_from_after_its_fork() {
    let (mut node, table) = (Node::new(), main_fork(16384));
    let record = node.writer.full_page(table, 0, 1);
    let fork = node.append(record);
    node.coalesce();
    let clone = tempfile::tempdir().unwrap();
    node.derived.snapshot(clone.path()).unwrap();
    let current = fs::read_to_string(clone.path().join("CURRENT")).unwrap();
    let store = node.settings.store.open(&clone.path().join(current)).unwrap();
    let mut round = StoreBatch::default();
    round.put(
        Space::Pages,
        &PageKey::Relation { rel: table, block: 0 }.to_bytes(),
        fork + 64,
        vec![7; 8192],
    );
    store.commit(round).unwrap();
    drop(store);

    let pages = OpenSnapshot::open(clone.path(), &node.settings).unwrap();
    pages.delete_above(fork).unwrap();
    pages.fork(fork, 42).unwrap();
    let _original = std::mem::replace(&mut node.directory, clone);
    node.reopen();
    let record = node.writer.full_page(table, 1, 2);
    let end = node.append(record);
    node.coalesce();
    assert_eq!(node.derived.base().unwrap().facts.system_identifier, 42);
    assert_eq!(node.fill(table, 0, end), Some(1));
}

/// Forwards connections to a node. Those from before it has a clone break in place of their first answer after that.
async fn relay(listener: TcpListener, node: String, segments: Arc<Segments>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let (mut server, segments) = (TcpStream::connect(&node).await.unwrap(), Arc::clone(&segments));
        tokio::spawn(async move {
            let has_clone = || segments.list().len() > 1;
            let is_doomed = !has_clone();
            let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
                (client.split(), server.split());
            let answers = async {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(bytes @ 1..) = from_server.read(&mut buffer).await
                    && !(is_doomed && has_clone())
                    && to_client.write_all(&buffer[..bytes]).await.is_ok()
                {}
            };
            tokio::select! {
                () = answers => {}
                _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
            }
        });
    }
}

/// The nodes of a busy volume of 10 GB took minutes for its log, and a connection did not answer a probe in time.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_clone_outlives_connections_that_break_while_the_nodes_complete_it() {
    let mut six = Six::start().await;
    for index in 0..6 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = std::mem::replace(&mut six.addresses[index], address);
        tokio::spawn(relay(listener, node, Arc::clone(six.node(index).segments())));
    }
    let mut writer = six.import().await;
    let end = writer.commit(0).await;
    let new = NewClone {
        volume: VolumeId::random(),
        name: None,
        until: None,
        token: None,
    };
    let cloned = clone_volume(&six.config(), &new).await.unwrap();
    assert_eq!(cloned.lsn, end);
}
