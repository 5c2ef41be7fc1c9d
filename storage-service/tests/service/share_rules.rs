//! The rules that keep each share's pages, on six nodes with two shares.

use std::sync::Arc;
use std::time::Duration;

use client::{
    Attachment, CloneError, ImportError, NewClone, PageContent, PageError, PageReader, PageRequest,
    clone_volume, create_volume_with_shares,
};
use proto::convert::PeerQuestion;
use quorum::fork::ForkError;
use storage_service::derived::Derived;
use storage_service::node::Condition;
use types::{Base, Lsn, ShareCount, VolumeId};

use crate::derived_damage::{files_below, flip_a_bit, noise, table};
use crate::derived_support::{BASE, FACTS, empty_base, wait_until};
use crate::six_nodes::{Six, Writer, keep_little_log, silently};

/// Creates an empty volume. Returns the nodes that hold the table's first block, and the others.
async fn create(six: &Six) -> (Vec<usize>, Vec<usize>) {
    let two = ShareCount::ONE.doubled().unwrap();
    let config = six.config();
    let created = create_volume_with_shares(&config, FACTS.system_identifier, None, two, &silently);
    created.await.unwrap();
    (0..6).partition(|node| six.segment(*node).share().holds_block(table(), 0))
}

fn derived(six: &Six, node: usize) -> Arc<Derived> {
    match &six.node(node).segments().list()[0].condition {
        Condition::Open(open) => Arc::clone(&open.derived),
        _ => panic!("the segment is not open"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_bad_copy_beside_two_absent_ones_is_not_final() {
    let mut six = Six::start_with_little_log().await;
    let (holders, _) = create(&six).await;
    let mut writer = six.import_into_created().await;
    writer.write_row(0, &noise(0));
    let end = writer.commit(1).await;
    for &node in &holders {
        wait_until("the page is stored", || derived(&six, node).applied_lsn() >= end);
    }
    let reader = PageReader::new(writer.attachment.clone(), &six.config().transport).unwrap();
    drop(writer);
    for &node in &holders {
        six.stop_node(node).await;
    }
    for file in files_below(&six.directory(holders[0])) {
        if file.parent().unwrap().ends_with("blobs") && file.metadata().unwrap().len() > 6000 {
            flip_a_bit(&file, 3000);
        }
    }
    six.start_node(holders[0]).await;
    let request = |seconds| PageRequest {
        fork: table(),
        blocks: &[0],
        lsn: end,
        not_modified_since: end,
        patience: Duration::from_secs(seconds),
    };
    let error = reader.get_pages(request(2)).await.unwrap_err();
    assert!(matches!(error, PageError::NoAnswer(_)), "{error:?}");
    let (read, ()) = tokio::join!(reader.get_pages(request(60)), six.start_node(holders[1]));
    assert!(matches!(read.unwrap().pages[..], [PageContent::Bytes(_)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_voters_make_no_import_and_no_clone_with_a_share_in_one_zone() {
    let mut six = Six::start().await;
    let (holders, _) = create(&six).await;
    let share = six.segment(holders[0]).share();
    six.stop_node(holders[0]).await;
    six.stop_node(holders[1]).await;
    let refused = six.try_import().await.err();
    assert!(matches!(refused, Some(ImportError::TooFew(_))), "{refused:?}");

    six.start_node(holders[1]).await;
    let mut writer = six.import_into_created().await;
    writer.commit(0).await;
    six.stop_node(holders[1]).await;
    let new = NewClone {
        volume: VolumeId::random(),
        name: None,
        until: None,
        token: None,
    };
    match clone_volume(&six.config(), &new).await {
        Err(CloneError::NoFork { reason, .. }) => assert_eq!(reason, ForkError::TooFewHolders(share)),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_whose_first_import_was_abandoned_is_cloned_at_an_earlier_lsn() {
    let six = Six::start_with(|config| {
        config.backtrack = Duration::from_secs(3600);
        config.derived.idle_before_round = Duration::from_millis(200);
    })
    .await;
    create(&six).await;
    let has_snapshot_of_its_base = |six: &Six, node: usize| {
        let base = derived(six, node)
            .base()
            .map(|imported| imported.base.id.to_string());
        let segment = six
            .directory(node)
            .join(format!("segments/{}", six.segment(node).id()));
        let snapshots = std::fs::read_dir(segment.join("backtrack"))
            .into_iter()
            .flatten()
            .flatten();
        snapshots
            .flat_map(|snapshot| std::fs::read_to_string(snapshot.path().join("base")))
            .any(|id| Some(id) == base)
    };
    let abandoned = Base {
        id: uuid::Uuid::new_v4(),
        lsn: BASE,
    };
    for node in 0..6 {
        let derived = derived(&six, node);
        derived.begin_import(abandoned, FACTS).unwrap();
        derived.import_items(abandoned, empty_base()).unwrap();
        derived.finish_import(abandoned).unwrap();
    }
    for node in 0..6 {
        wait_until("the first import has a snapshot", || {
            has_snapshot_of_its_base(&six, node)
        });
    }
    let mut writer = six.import_into_created().await;
    for node in 0..6 {
        wait_until("the second one has", || has_snapshot_of_its_base(&six, node));
    }
    let until = writer.commit(0).await;
    writer.commit(1).await;
    writer.commit(2).await;
    for node in 0..6 {
        wait_until("the pages are newer", || {
            derived(&six, node).applied_lsn() > until
        });
    }
    let new = NewClone {
        volume: VolumeId::random(),
        name: None,
        until: Some(until),
        token: None,
    };
    let cloned = clone_volume(&six.config(), &new).await.unwrap();
    assert_eq!((cloned.lsn, cloned.missing), (until, Vec::new()));
}

/// Commits more than two files of log. Returns its end.
async fn write_some_files(writer: &mut Writer) -> Lsn {
    for block in 0..400 {
        writer.write_row(block, &noise(block));
    }
    writer.commit(0).await
}

/// Returns the LSN at which `donor` offers to begin the log of `asker`.
fn offered_begin(six: &Six, volume: &Attachment, donor: usize, asker: usize) -> Lsn {
    let question = PeerQuestion {
        context: volume.context(six.segment(donor).id()),
        landmarks: Vec::new(),
        address_revision: 0,
        asker: Some(six.segment(asker).id()),
        intact: Lsn::INVALID,
        wants_offer: true,
    };
    let answer = six.segment(donor).answer_peer(&question).unwrap();
    answer.offer.expect("the donor has pages").begin
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_keep_and_offer_the_log_that_two_absent_holders_lack() {
    let mut six = Six::start_with(|config| {
        keep_little_log(config);
        config.log.kept_bytes = 0;
    })
    .await;
    let (holders, others) = create(&six).await;
    let mut writer = six.import_into_created().await;
    let donor = six.segment(others[0]);
    // The first trim after this hold removes all that it may.
    let hold = donor.log().hold(BASE);
    write_some_files(&mut writer).await;
    let before = write_some_files(&mut writer).await;
    wait_until("the donor knows that all have this log", || {
        donor.peers().iter().filter(|(_, scl)| *scl >= before).count() == 5
    });
    for &node in &holders[..2] {
        six.stop_node(node).await;
    }
    let end = write_some_files(&mut writer).await;
    write_some_files(&mut writer).await;
    wait_until("the donor needs none of that log for its own pages", || {
        derived(&six, others[0]).log_floor() >= end
    });
    drop(hold);
    wait_until("the donor has trimmed its log", || donor.log().begin() > BASE);
    assert!(donor.log().begin() <= before);
    assert!(offered_begin(&six, &writer.attachment, others[0], others[1]) <= before);

    six.start_node(holders[0]).await;
    wait_until("the second holder has caught up", || {
        offered_begin(&six, &writer.attachment, others[0], others[1]) > before && donor.log().begin() > before
    });
}
