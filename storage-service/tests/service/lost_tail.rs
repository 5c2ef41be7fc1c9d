//! Logs whose last block a power failure has destroyed.

use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use client::{Taken, locate_volume, take_volume};
use storage_service::node::Condition;
use types::Lsn;

use crate::derived_damage::files_below;
use crate::six_nodes::{Six, request, silently};

pub async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(40), "waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn file_of(six: &Six, index: usize, extension: &str) -> std::path::PathBuf {
    let files = files_below(&six.directory(index)).into_iter();
    files
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .max()
        .unwrap()
}

fn zero_the_tail(six: &Six, index: usize) {
    let path = file_of(six, index, "log");
    let end = std::fs::read(&path)
        .unwrap()
        .iter()
        .rposition(|byte| *byte != 0)
        .unwrap()
        + 1;
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[0; 4096], end as u64 - 4096).unwrap();
}

async fn start(six: &mut Six, nodes: impl IntoIterator<Item = usize>) {
    for index in nodes {
        six.start_node(index).await;
    }
    locate_volume(&six.config()).await.unwrap();
}

fn applied(six: &Six, index: usize) -> Lsn {
    match six.node(index).segments().list().remove(0).condition {
        Condition::Open(open) => open.derived.applied_lsn(),
        _ => Lsn::INVALID,
    }
}

/// The pages are ahead of what is left of the log, and the lost part has two epochs.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn three_lost_tails_are_mended_from_the_other_three() {
    let mut six = Six::start_with_little_log().await;
    let mut writer = six.import().await;
    for block in 0..30 {
        writer.commit(block).await;
    }
    writer.renew(&six.config()).await;
    let end = writer.commit(30).await;
    wait_until("the pages are stored", || {
        (0..6).all(|index| applied(&six, index) == end)
    })
    .await;
    drop(writer);
    for index in 0..3 {
        six.stop_node(index).await;
        zero_the_tail(&six, index);
    }
    start(&mut six, 0..3).await;
    wait_until("they vote", || {
        (0..3).all(|index| !six.segment(index).is_damaged())
    })
    .await;

    six.stop_node(4).await;
    six.stop_node(5).await;
    let Taken::Ready(ready) = take_volume(&six.config(), request(1), &silently).await.unwrap() else {
        panic!("the volume is empty")
    };
    assert_eq!(ready.attachment.start_lsn(), end);
    let mut writer = crate::six_nodes::Writer::new(&ready, &six.config());
    let end = writer.commit(31).await;
    wait_until("the pages follow", || {
        (0..3).all(|index| applied(&six, index) == end)
    })
    .await;
}

/// Node 0 has acknowledged a commit that is newer than its metadata. Nodes 4 and 5 have missed that commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_segment_without_its_tail_votes_only_with_all_that_it_can_have_acknowledged() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    let mut recorded = Lsn::INVALID;
    for block in 0..30 {
        recorded = writer.commit(block).await;
    }
    for index in [0, 4, 5] {
        six.wait_for_log(index, recorded).await;
        six.stop_node(index).await;
    }
    six.copy_directory(0);
    six.start_node(0).await;
    let end = writer.commit(30).await;
    drop(writer);
    for index in 0..4 {
        six.stop_node(index).await;
    }
    six.put_directory_back(0);
    zero_the_tail(&six, 0);

    start(&mut six, [0, 4, 5]).await;
    six.wait_for_log(0, recorded).await;
    six.stop_node(0).await;
    start(&mut six, [0]).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(six.segment(0).is_damaged(), "two peers do not know every commit");

    start(&mut six, [1]).await;
    wait_until("it votes", || !six.segment(0).is_damaged()).await;
    assert_eq!(six.segment(0).log().scl(), end);
}
