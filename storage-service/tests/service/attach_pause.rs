//! Nodes build no pages while a server is about to attach.

use std::sync::Arc;
use std::time::Duration;

use storage_service::derived::Derived;
use storage_service::node::{Condition, NodeConfig};
use tokio::task::block_in_place;
use tokio::time::sleep;
use types::Lsn;

use crate::derived_support::wait_until;
use crate::six_nodes::Six;

const IDLE_BEFORE_ROUND: Duration = Duration::from_secs(3);

fn pause_for_good(config: &mut NodeConfig) {
    config.derived.attach_pause = Duration::from_secs(3600);
    config.derived.idle_before_round = IDLE_BEFORE_ROUND;
}

fn derived(six: &Six) -> Arc<Derived> {
    match &six.node(0).segments().list()[0].condition {
        Condition::Open(open) => Arc::clone(&open.derived),
        _ => panic!("the segment is not open"),
    }
}

fn wait_until_durable(six: &Six, end: Lsn) {
    let view = six.segment(0).subscribe();
    let is_durable = || view.borrow().vdl >= end;
    block_in_place(|| wait_until("the node knows that the log is durable", is_durable));
}

async fn assert_is_paused_until_pages_are_wanted(six: &Six, end: Lsn) {
    let derived = derived(six);
    sleep(2 * IDLE_BEFORE_ROUND).await;
    assert!(derived.applied_lsn() < end);
    derived.request_coalescing();
    block_in_place(|| wait_until("the pages are built", || derived.applied_lsn() >= end));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_promise_pauses_the_building_of_pages() {
    let six = Six::start_with(pause_for_good).await;
    let mut writer = six.import().await;
    writer.commit(1).await;
    writer.renew(&six.config()).await;
    let end = writer.commit(2).await;
    wait_until_durable(&six, end);
    assert_is_paused_until_pages_are_wanted(&six, end).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_loss_of_an_established_writer_pauses_the_building_of_pages() {
    let six = Six::start_with(pause_for_good).await;
    let mut writer = six.import().await;
    let first = writer.commit(1).await;
    block_in_place(|| wait_until("pages are built", || derived(&six).applied_lsn() >= first));
    // A younger stream does not count.
    sleep(Duration::from_secs(10)).await;
    let end = writer.commit(2).await;
    wait_until_durable(&six, end);
    drop(writer);
    assert_is_paused_until_pages_are_wanted(&six, end).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn short_memory_ends_the_pause() {
    let six = Six::start_with(|config| {
        pause_for_good(config);
        config.derived.index_bytes = 8 << 10;
    })
    .await;
    let mut writer = six.import().await;
    writer.renew(&six.config()).await;
    let first = writer.commit(0).await;
    for block in 1..500 {
        writer.commit(block).await;
    }
    block_in_place(|| wait_until("pages are built", || derived(&six).applied_lsn() >= first));
}
