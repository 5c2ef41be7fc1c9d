//! Whole nodes that get their log, their pages or good copies of rotten bytes from their peers.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::create_volume;
use futures::StreamExt;
use proto::frames::SNAPSHOT_FIRST_BYTE;
use storage_service::derived::{Derived, ReadPage};
use storage_service::node::Condition;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::service::Routes;
use tonic::transport::Server;
use types::Lsn;

use crate::derived_damage::{files_below, key, noise};
use crate::derived_support::{BASE, FACTS};
use crate::six_nodes::{Six, Writer, keep_little_log, silently};

const BLOCKS: u32 = 300;
/// The node that is repaired, and the other one of its zone, which is its first donor.
const REPAIRED: usize = 5;
const NEIGHBOR: usize = 4;

fn condition(six: &Six, index: usize) -> Condition {
    six.node(index).segments().list().remove(0).condition
}

fn derived(six: &Six, index: usize) -> Arc<Derived> {
    let Condition::Open(open) = condition(six, index) else {
        panic!("the segment is not open")
    };
    Arc::clone(&open.derived)
}

async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(90), "waiting until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Writes all pages, and waits until the first `nodes` nodes have stored them.
async fn fill(six: &Six, writer: &mut Writer, nodes: usize) -> Lsn {
    for block in 0..BLOCKS {
        writer.write_row(block, &noise(block));
        if block % 50 == 0 {
            writer.commit(BLOCKS).await;
        }
    }
    let end = writer.commit(BLOCKS).await;
    wait_until("the pages are stored", || {
        (0..nodes).all(|index| derived(six, index).applied_lsn() >= end)
    })
    .await;
    end
}

/// Compares all pages, and the WAL segment that an attach would rebuild, with those of another node.
async fn assert_is_repaired(six: &Six, end: Lsn) {
    let both = [REPAIRED, 3].map(|index| derived(six, index));
    // A store that is being opened reports its position a moment before it serves pages.
    wait_until("the log is indexed", || {
        both.iter()
            .all(|derived| derived.base().is_some() && derived.indexed_lsn() >= end)
    })
    .await;
    let keys: Vec<_> = (0..=BLOCKS).map(key).collect();
    let [repaired, other] = both.map(|derived| {
        let mut wal = Vec::new();
        let start = Lsn(end.0 - end.0 % u64::from(FACTS.wal_segment_bytes));
        let mut keep = |_, piece: Vec<u8>| {
            wal.extend(piece);
            true
        };
        derived.read_wal(start, end, &mut keep).unwrap();
        (derived.pages(&keys, end).unwrap(), wal)
    });
    assert!(repaired.0.iter().all(|page| matches!(page, ReadPage::Page(_))));
    assert!(repaired == other);
}

/// Returns a node's files below any directory of this name.
fn files_in(six: &Six, index: usize, folder: &str) -> Vec<PathBuf> {
    let mut files = files_below(&six.directory(index));
    files.retain(|path| path.iter().any(|part| part == folder));
    files
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_without_a_base_votes_before_it_has_pages_and_outlives_its_donor() {
    let mut six = Six::start_with(|config| {
        keep_little_log(config);
        if config.name.0 == format!("node-{NEIGHBOR}") {
            config.derived.copy_bytes_per_second = 1000;
        }
    })
    .await;
    create_volume(&six.config(), FACTS.system_identifier, None, &silently)
        .await
        .unwrap();
    six.stop_node(REPAIRED).await;
    let mut writer = six.import_into_created().await;
    let filled = fill(&six, &mut writer, 5).await;
    assert_eq!(
        six.segment(0).log().begin(),
        BASE,
        "all is kept for the member that is away"
    );

    six.start_node(REPAIRED).await;
    wait_until("the copy has begun", || {
        assert_eq!(six.segment(REPAIRED).left_behind(), None);
        derived(&six, REPAIRED).stats().copy.total_bytes > 0
    })
    .await;
    six.wait_for_log(REPAIRED, filled).await;
    assert!(
        six.segment(REPAIRED).log().begin() > BASE,
        "it has fetched only the end of the log"
    );
    let (without_pages, for_ever) = (derived(&six, REPAIRED), Duration::from_secs(3600));
    let answer = futures::FutureExt::now_or_never(without_pages.wait_indexed(filled, for_ever));
    assert_eq!(answer, Some(Lsn::INVALID), "readers do not wait for it");
    assert!(
        without_pages
            .stats()
            .trouble()
            .unwrap()
            .contains("copying its pages")
    );

    let lent = files_in(&six, NEIGHBOR, "snapshots");
    six.stop_node(REPAIRED).await;
    six.start_node(REPAIRED).await;
    wait_until("the copy goes on", || {
        derived(&six, REPAIRED).stats().copy.total_bytes > 0
    })
    .await;
    assert_eq!(
        files_in(&six, NEIGHBOR, "snapshots"),
        lent,
        "it is the same snapshot"
    );

    // Each commit needs the new member from here on.
    six.stop_node(0).await;
    six.stop_node(1).await;
    let end = writer.commit(7).await;
    assert_eq!(derived(&six, REPAIRED).indexed_lsn(), Lsn::INVALID);
    six.stop_node(NEIGHBOR).await;
    assert_is_repaired(&six, end).await;
    assert!(
        files_in(&six, 2, "snapshots").is_empty(),
        "the snapshot was released"
    );
}

/// Starts a member that needs pages, while `donor` gets the connections that ask its first donor for a snapshot.
async fn assert_passes_over(donor: impl AsyncFnOnce(UnboundedReceiverStream<TcpStream>)) {
    let mut six = Six::start_with_little_log().await;
    create_volume(&six.config(), FACTS.system_identifier, None, &silently)
        .await
        .unwrap();
    six.stop_node(REPAIRED).await;
    let mut writer = six.import_into_created().await;
    let end = fill(&six, &mut writer, 5).await;
    six.stop_node(NEIGHBOR).await;
    let listener = TcpListener::bind(&six.addresses[NEIGHBOR]).await.unwrap();
    six.start_node(REPAIRED).await;

    let (requests, received) = mpsc::unbounded_channel();
    let mut was_asked = false;
    let listen = async {
        loop {
            let (connection, _) = listener.accept().await.unwrap();
            let mut first = [0];
            if connection.peek(&mut first).await.is_ok() && first == [SNAPSHOT_FIRST_BYTE] {
                was_asked = true;
                requests.send(connection).unwrap();
            }
        }
    };
    tokio::select! {
        () = listen => {}
        () = donor(UnboundedReceiverStream::new(received)) => panic!("the donor has ended"),
        () = assert_is_repaired(&six, end) => {}
    }
    assert!(was_asked);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_donor_that_stays_silent_is_passed_over() {
    assert_passes_over(async |connections| drop(connections.collect::<Vec<_>>().await)).await;
}

/// A node of protocol version 3 gives such a connection to its gRPC server.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_donor_that_speaks_only_grpc_is_passed_over() {
    assert_passes_over(async |connections| {
        let server = Server::builder().add_routes(Routes::default());
        let incoming = connections.map(Ok::<_, std::io::Error>);
        server.serve_with_incoming(incoming).await.unwrap();
    })
    .await;
}

/// Flips a bit in the file that holds the row of a block, while the node runs. Returns a check whether it is back.
fn rot(files: &[PathBuf], block: u32) -> impl Fn() -> bool + use<> {
    let wanted = &noise(block)[3000..3016];
    let find = |path: &Path| {
        std::fs::read(path)
            .ok()?
            .windows(16)
            .position(|bytes| bytes == wanted)
    };
    let (path, at) = files
        .iter()
        .find_map(|path| Some((path, find(path)? as u64)))
        .unwrap();
    let (file, good) = (
        File::options().read(true).write(true).open(path).unwrap(),
        wanted[0],
    );
    file.write_all_at(&[good ^ 1], at).unwrap();
    move || {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        byte == [good]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_scrub_finds_rot_that_nobody_reads_and_has_it_mended() {
    let six = Six::start_with(|config| {
        config.derived.idle_before_round = Duration::from_millis(200);
        if config.name.0 == format!("node-{REPAIRED}") {
            config.derived.scrub_period = Duration::from_secs(1);
            if let storage_service::derived::store::StoreSettings::Fjall(store) = &mut config.derived.store {
                store.cache_bytes = 0;
            }
        }
    })
    .await;
    let mut writer = six.import().await;
    fill(&six, &mut writer, 6).await;
    // Only a frame that is followed by another one can be mended.
    let end = writer.commit(BLOCKS).await;
    six.wait_for_log(REPAIRED, end).await;
    let is_log_mended = rot(&files_in(&six, REPAIRED, "log"), 240);
    let _ = rot(&files_in(&six, REPAIRED, "blobs"), 200);
    wait_until("the frame is mended", is_log_mended).await;
    wait_until("the page is mended", || {
        derived(&six, REPAIRED).stats().pages_mended == 1
    })
    .await;
    wait_until("both are counted", || {
        derived(&six, REPAIRED).stats().scrub.findings >= 2
    })
    .await;
    wait_until("it votes", || {
        six.segment(REPAIRED)
            .with_machine(|machine| machine.trouble().is_none())
    })
    .await;
    assert_is_repaired(&six, end).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_closed_segment_is_opened_for_its_scrub() {
    let six = Six::start_with(|config| {
        config.close_after = Duration::from_millis(500);
        config.derived.scrub_period = Duration::from_secs(4);
    })
    .await;
    six.import().await.commit(0).await;
    let first = std::sync::OnceLock::new();
    wait_until("it was closed, scrubbed and closed again", || {
        match condition(&six, 0) {
            Condition::Closed(closed) if closed.meta.base.is_some() => {
                closed.scrub.completed_at > *first.get_or_init(|| closed.scrub.completed_at)
            }
            _ => false,
        }
    })
    .await;
}
