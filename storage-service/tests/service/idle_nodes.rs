//! An idle node runs its periodic tasks rarely, and as usual again when there is work.

use std::time::Duration;

use storage_service::clock::IdleSettings;
use storage_service::node::NodeConfig;
use tokio::task::block_in_place;

use crate::derived_support::wait_until;
use crate::six_nodes::{Six, keep_little_log};

/// The tasks of an idle node then do not run at all during a test.
fn sleep_for_good(config: &mut NodeConfig) {
    keep_little_log(config);
    config.idle = IdleSettings {
        after: Duration::from_secs(5),
        interval: Duration::from_hours(24),
    };
}

/// Waits for the first `nodes` nodes.
fn wait_until_idle(six: &Six, nodes: usize) {
    let are_idle = || (0..nodes).all(|index| six.segment(index).clock().is_idle());
    block_in_place(|| wait_until("the nodes are idle", are_idle));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn new_log_wakes_the_tasks_that_build_pages_and_trim() {
    let six = Six::start_with(sleep_for_good).await;
    let mut writer = six.import().await;
    let first = writer.commit(1).await;
    wait_until_idle(&six, 6);
    for _ in 0..2 {
        writer.write_a_wal_segment();
        writer.commit(2).await;
    }
    let is_trimmed = || six.segment(0).log().begin() > first;
    block_in_place(|| wait_until("the log is trimmed", is_trimmed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_node_that_was_away_catches_up_with_idle_peers() {
    let mut six = Six::start_with(sleep_for_good).await;
    let mut writer = six.import().await;
    writer.commit(1).await;
    six.stop_node(5).await;
    let end = writer.commit(2).await;
    // Peers pass on only what they know to be durable.
    let is_durable = || (0..5).all(|index| six.segment(index).subscribe().borrow().vdl >= end);
    block_in_place(|| wait_until("the others know that the log is durable", is_durable));
    drop(writer);
    wait_until_idle(&six, 5);
    six.start_node(5).await;
    six.wait_for_log(5, end).await;
}
