//! Failovers that fail, with six real nodes and the real client, but without PostgreSQL.

use std::time::Duration;

use client::{TakeError, TakeRequest, Taken, renew_volume, take_volume};
use quorum::RequestContext;
use quorum::segment::{PromiseRequest, StartRequest};
use types::{ComputeId, Epoch, HistoryEntry, Lsn, Owner};
use uuid::Uuid;

use crate::six_nodes::{Six, Writer, request, silently};

/// A compute that takes the volume by force and dies on the way.
struct Rival {
    epoch: Epoch,
    owner: Owner,
}

impl Rival {
    fn after(epoch: Epoch) -> Rival {
        Rival {
            epoch: Epoch {
                number: epoch.number + 1,
                writer: Uuid::from_u128(77),
            },
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(2)),
                description: "a standby machine".into(),
            },
        }
    }

    async fn promise(&self, six: &Six, writer: &Writer, nodes: &[usize]) {
        // A commit waits for only four segments, and a promise freezes a log.
        for &index in nodes {
            six.wait_for_log(index, writer.appender.vdl()).await;
        }
        for &index in nodes {
            let segment = six.segment(index);
            let request = PromiseRequest {
                context: RequestContext {
                    epoch: self.epoch,
                    ..writer.attachment.context(segment.id())
                },
                owner: self.owner.clone(),
                last_held_epoch: 0,
                force: true,
            };
            let promised = tokio::task::spawn_blocking(move || segment.promise(request));
            promised.await.unwrap().unwrap();
        }
    }

    async fn start(&self, six: &Six, writer: &Writer, start_lsn: Lsn, nodes: &[usize]) {
        for &index in nodes {
            let segment = six.segment(index);
            let mut history = writer.attachment.history.clone();
            let entry = HistoryEntry {
                epoch: self.epoch,
                start_lsn,
            };
            history.push(entry).unwrap();
            let request = StartRequest {
                membership: writer.attachment.membership.stamped(self.epoch),
                context: RequestContext {
                    epoch: self.epoch,
                    ..writer.attachment.context(segment.id())
                },
                history,
                base: writer.attachment.base,
            };
            let started = tokio::task::spawn_blocking(move || segment.start(request));
            assert!(started.await.unwrap().unwrap().started);
        }
    }
}

/// The standby machine had all promises. Its Start reached one segment before it died.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_failover_that_failed_leaves_the_volume_to_its_old_server() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    let rival = Rival::after(writer.attachment.epoch);
    rival.promise(&six, &writer, &[0, 1, 2, 3, 4, 5]).await;
    rival.start(&six, &writer, end, &[0]).await;
    let last_held_epoch = writer.attachment.epoch.number;
    writer
        .appender
        .wait_durable(end + 8)
        .await
        .expect_err("a write quorum has promised to somebody else");
    drop(writer);

    let old_server = TakeRequest {
        last_held_epoch,
        ..request(1)
    };
    let taken = take_volume(&six.config(), old_server, &silently).await;
    let Taken::Ready(ready) = taken.unwrap() else {
        panic!("the volume is not empty")
    };
    assert_eq!(ready.attachment.vdl, end);
}

/// The same, but the Start reached a write quorum, so the volume belonged to the standby and may have been written to.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_server_that_lost_the_volume_to_a_write_quorum_does_not_take_it_back() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    let rival = Rival::after(writer.attachment.epoch);
    rival.promise(&six, &writer, &[0, 1, 2, 3]).await;
    rival.start(&six, &writer, end, &[0, 1, 2, 3]).await;
    let last_held_epoch = writer.attachment.epoch.number;
    drop(writer);

    let old_server = TakeRequest {
        last_held_epoch,
        ..request(1)
    };
    let taken = take_volume(&six.config(), old_server, &silently).await;
    assert!(matches!(taken, Err(TakeError::Superseded { .. })), "{taken:?}");
}

/// The standby machine had two promises when it died. Then a node fails: five are healthy, but only three of them
/// accept anything from the writer.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_living_writer_takes_back_what_a_failover_that_failed_has_got() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    writer.commit(1).await;
    let rival = Rival::after(writer.attachment.epoch);
    rival.promise(&six, &writer, &[0, 1]).await;
    six.stop_node(2).await;
    let waiting = writer.write(2);
    let contested = async {
        while !writer.appender.is_contested() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let contested = tokio::time::timeout(Duration::from_secs(10), contested);
    contested.await.expect("the writer learns of the contender");
    assert!(writer.appender.vdl() < waiting);

    writer.renew(&six.config()).await;
    writer.commit(3).await;
    assert!(!writer.appender.is_contested());
}

/// The standby machine had all promises and had started on one segment. It has written nothing since, so nothing is
/// lost if the writer continues, with the record that is waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_living_writer_survives_a_failover_that_died_before_it_had_the_volume() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    let rival = Rival::after(writer.attachment.epoch);
    rival.promise(&six, &writer, &[0, 1, 2, 3, 4, 5]).await;
    rival.start(&six, &writer, end, &[0]).await;
    let waiting = writer.write(2);

    writer.renew(&six.config()).await;
    assert_eq!(writer.attachment.start_lsn(), end);
    writer.commit(3).await;
    assert!(writer.appender.vdl() > waiting);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_writer_whose_volume_was_taken_learns_by_whom() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    let rival = Rival::after(writer.attachment.epoch);
    rival.promise(&six, &writer, &[0, 1, 2, 3]).await;
    rival.start(&six, &writer, end, &[0, 1, 2, 3]).await;

    let transport = six.config().transport;
    let renewed = renew_volume(&writer.attachment, &transport, &silently);
    let renewed = tokio::time::timeout(Duration::from_secs(20), renewed).await;
    let fenced = renewed.expect("it is certain").unwrap_err();
    assert_eq!(fenced.owner, Some(rival.owner));
}

/// A snapshot of the node's machine was restored: the node has forgotten what it has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_rolled_back_directory_does_not_vote() {
    let mut six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(1).await;
    six.wait_for_log(0, end).await;
    six.stop_node(0).await;
    six.copy_directory(0);
    six.start_node(0).await;
    let end = writer.commit(2).await;
    six.wait_for_log(0, end).await;
    // Long enough for the peers to hear of it.
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(writer);
    six.stop_node(0).await;
    six.put_directory_back(0);
    six.start_node(0).await;
    let trouble = || {
        let segment = six.segment(0);
        segment.with_machine(|machine| machine.trouble().map(str::to_owned))
    };
    let begun = std::time::Instant::now();
    while trouble().is_none() {
        assert!(begun.elapsed() < Duration::from_secs(30), "it still votes");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let why = trouble().unwrap();
    assert!(why.contains("older than what its peers have heard"), "{why}");
}
