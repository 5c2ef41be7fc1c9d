//! A writer's thread that reads old WAL for its segments must still serve commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use client::{AppendLimits, Appender, WalBatch, WalSource, WalSourceError};
use types::Lsn;

use crate::derived_support::{FACTS, WalWriter, main_fork};
use crate::six_nodes::{Six, Written, to_batch};

const BATCHES: u32 = 200;

struct CountedSource {
    written: Written,
    reads: AtomicUsize,
}

impl WalSource for CountedSource {
    fn read(&self, after: Lsn, until: Lsn, max_bytes: usize) -> Result<WalBatch, WalSourceError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.written.read(after, until, max_bytes)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_tasks_run_between_the_reads_for_a_segment_that_is_behind() {
    let six = Six::start().await;
    let attachment = six.import().await.attachment.clone();
    let mut end = attachment.start_lsn();
    let mut wal = WalWriter::new(FACTS, end);
    let batches = (0..BATCHES).map(|block| {
        let batch = to_batch(end, &[wal.heap_insert(main_fork(16384), block, 1, &[1; 200])]);
        end = batch.end;
        batch
    });
    let source = Arc::new(CountedSource {
        written: Written(batches.collect()),
        reads: AtomicUsize::new(0),
    });
    // No stream has to wait for an acknowledgement.
    let limits = AppendLimits {
        messages_in_flight: BATCHES as usize,
        pipelined_bytes: 1,
        ..AppendLimits::DEFAULT
    };
    let transport = six.config().transport;

    let most_reads_in_a_turn = async move {
        let appender = Appender::start(attachment, end, source.clone(), limits, transport).unwrap();
        let (began, mut most) = (Instant::now(), 0);
        while appender.durability().borrow().vdl < end {
            assert!(began.elapsed() < Duration::from_secs(60));
            tokio::task::yield_now().await;
            most = most.max(source.reads.swap(0, Ordering::Relaxed));
        }
        most
    };
    let most = tokio::task::spawn_blocking(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(most_reads_in_a_turn)
    });
    // One for each of six streams, and more for those that a reply wakes early.
    let most = most.await.unwrap();
    assert!((1..=18).contains(&most), "{most}");
}
