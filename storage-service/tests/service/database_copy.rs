//! Reads while the nodes copy a database, which takes the longer the larger it is.

use std::time::Duration;

use client::{PageContent, PageReader, PageRequest};
use tokio::time::timeout;
use types::DatabaseKey;

use crate::derived_support::{DATABASE, main_fork};
use crate::six_nodes::Six;

const PATIENCE: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_for_the_copy_of_a_database_as_long_as_that_takes() {
    let six = Six::start().await;
    let mut writer = six.import().await;
    let before = writer.commit(0).await;
    // Nodes do not begin the copy while the writer may read below its record.
    writer.appender.set_pgmrpl(before);
    let copy = DatabaseKey { spc: 16999, db: 5 };
    writer.copy_database(DATABASE, copy);
    let end = writer.commit(1).await;
    let reader = PageReader::new(writer.attachment.clone(), &six.config().transport).unwrap();
    let mut fork = main_fork(16384);
    (fork.rel.spc, fork.rel.db) = (copy.spc, copy.db);
    let mut read = std::pin::pin!(reader.get_pages(PageRequest {
        fork,
        blocks: &[0],
        lsn: end,
        not_modified_since: end,
        patience: PATIENCE,
    }));
    let early = timeout(2 * PATIENCE, &mut read).await;
    assert!(early.is_err(), "{:?}", early.map(|read| read.err()));
    writer.appender.set_pgmrpl(end);
    let pages = timeout(Duration::from_secs(60), read).await.unwrap().unwrap();
    assert!(matches!(pages.pages[..], [PageContent::Bytes(_)]));
}
