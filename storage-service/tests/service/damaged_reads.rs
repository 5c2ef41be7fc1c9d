//! Reads of a page of which some copies are damaged.

use std::time::Duration;

use client::{PageContent, PageError, PageReader, PageRequest};
use storage_service::node::Condition;

use crate::derived_damage::{files_below, flip_a_bit, noise, table};
use crate::derived_support::wait_until;
use crate::six_nodes::Six;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_damaged_copy_beside_unreachable_nodes_is_not_final() {
    let mut six = Six::start_with_little_log().await;
    let mut writer = six.import().await;
    writer.write_row(0, &noise(0));
    let end = writer.commit(1).await;
    for index in 0..6 {
        wait_until("the page is stored", || {
            let listed = six.node(index).segments().list();
            matches!(&listed[0].condition, Condition::Open(open) if open.derived.applied_lsn() >= end)
        });
    }
    let reader = PageReader::new(writer.attachment.clone(), &six.config().transport).unwrap();
    drop(writer);
    for index in 0..6 {
        six.stop_node(index).await;
    }
    for file in files_below(&six.directory(0)) {
        if file.parent().unwrap().ends_with("blobs") && file.metadata().unwrap().len() > 6000 {
            flip_a_bit(&file, 3000);
        }
    }
    six.start_node(0).await;
    let request = |seconds| PageRequest {
        fork: table(),
        blocks: &[0],
        lsn: end,
        not_modified_since: end,
        patience: Duration::from_secs(seconds),
    };
    let error = reader.get_pages(request(1)).await.unwrap_err();
    assert!(matches!(error, PageError::NoAnswer(_)), "{error:?}");
    let (read, ()) = tokio::join!(reader.get_pages(request(60)), six.start_node(1));
    assert!(matches!(read.unwrap().pages[..], [PageContent::Bytes(_)]));
}
