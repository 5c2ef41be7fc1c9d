//! What a writer sends to a node whose disk is full.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::AppendLimits;

use crate::six_nodes::Six;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_is_sent_little_until_it_has_room() {
    let six = Six::start_with(|config| {
        config.disk_quota_bytes = Some(Arc::new(AtomicU64::new(u64::MAX)));
        // Peers must not fill the log in place of the writer.
        config.gossip_interval = Duration::from_secs(600);
    })
    .await;
    let mut writer = six.import().await;
    let first = writer.commit(0).await;
    six.wait_for_log(0, first).await;
    let quota = six.node(0).segments().config().disk_quota_bytes.clone().unwrap();
    quota.store(0, Ordering::Relaxed);
    for block in 1..700 {
        writer.write_row(block, &[1; 4000]);
    }
    let end = writer.commit(700).await;

    let sent_after = async |least_messages| loop {
        let mut stats = writer.appender.stats().into_iter();
        let full = stats.find(|stats| stats.member.node.0 == "node-0").unwrap();
        if full.message.contains("takes no writes") && full.messages >= least_messages {
            return (full.messages, full.bytes);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let attempts = async {
        let before = sent_after(0).await;
        (before, sent_after(before.0 + 3).await)
    };
    let (before, after) = tokio::time::timeout(Duration::from_secs(30), attempts)
        .await
        .expect("the node refuses, and the writer tries again");
    let bytes_per_message = (after.1 - before.1) / (after.0 - before.0);
    assert!(
        bytes_per_message <= AppendLimits::DEFAULT.pipelined_bytes as u64,
        "{bytes_per_message}"
    );

    quota.store(u64::MAX, Ordering::Relaxed);
    six.wait_for_log(0, end).await;
}
