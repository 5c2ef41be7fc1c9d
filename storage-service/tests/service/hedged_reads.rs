//! Reads beside nodes that accept connections and never answer.

use std::net::TcpListener;
use std::time::Duration;

use client::{PageContent, PageReader, PageRequest};

use crate::derived_support::main_fork;
use crate::six_nodes::Six;

const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_does_not_wait_for_the_timeouts_of_a_zone_that_hangs() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let end = writer.commit(0).await;
    let mut attachment = writer.attachment.clone();
    let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    // A new reader nearly always asks the members in their order.
    for (member, listener) in attachment.membership.members.iter_mut().zip(&silent) {
        member.address = listener.local_addr().unwrap().to_string();
    }
    let mut transport = six.config().transport;
    (transport.timeouts.connect, transport.timeouts.request) = (PATIENCE, PATIENCE);
    let reader = PageReader::new(attachment, &transport).unwrap();
    let request = PageRequest {
        fork: main_fork(16384),
        blocks: &[0],
        lsn: end,
        not_modified_since: end,
        patience: PATIENCE,
    };
    let pages = reader.get_pages(request).await.unwrap();
    assert!(matches!(pages.pages[..], [PageContent::Bytes(_)]));
    for segment in &reader.stats()[..silent.len()] {
        assert_eq!(segment.failures, 0, "{}", segment.message);
    }
}
