//! Volumes that have had many epochs.

use client::locate_volume;

use crate::lost_tail::wait_until;
use crate::six_nodes::Six;

const EPOCHS: usize = 70;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn epochs_leave_the_history_when_no_member_has_their_log() {
    let mut six = Six::start_with_little_log().await;
    let mut writer = six.import().await;
    for block in 0..EPOCHS {
        writer.commit(block as u32).await;
        writer.renew(&six.config()).await;
    }
    assert!(
        writer.attachment.history.entries().len() > EPOCHS,
        "their log is kept"
    );
    for block in 0..4 {
        writer.write_a_wal_segment();
        writer.commit(block + 100).await;
    }
    let start = writer.attachment.start_lsn();
    wait_until("the log is trimmed", || {
        (0..6).all(|index| six.segment(index).log().begin() > start)
    })
    .await;

    six.stop_node(5).await;
    writer.renew(&six.config()).await;
    assert!(
        writer.attachment.history.entries().len() > EPOCHS,
        "a member is away"
    );
    six.start_node(5).await;
    six.wait_for_log(5, writer.commit(200).await).await;
    // A member that answers late counts as away.
    for _ in 0..3 {
        writer.renew(&six.config()).await;
    }
    assert!(writer.attachment.history.entries().len() < EPOCHS / 2 + 5);

    let end = writer.commit(201).await;
    for index in 0..6 {
        six.wait_for_log(index, end).await;
        let begin = six.segment(index).log().begin();
        six.stop_node(index).await;
        six.start_node(index).await;
        locate_volume(&six.config()).await.unwrap();
        let segment = six.segment(index);
        assert!(!segment.is_damaged());
        assert!((begin..end).contains(&segment.log().begin()));
        assert_eq!(
            segment.with_machine(|machine| machine.meta().history.clone()),
            writer.attachment.history
        );
    }
}
