//! When rounds of coalescing make the page store sync its files in pieces.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use storage_service::derived::store::{MemoryStores, StoreSettings};
use storage_service::derived::{DerivedSettings, RedoThreads};

use crate::derived_support::{Node, empty_base, main_fork, quiet_settings};

/// Returns a node that makes a commit to its store for each page.
fn node(round_wal_bytes: u64) -> Node {
    let settings = DerivedSettings {
        round_wal_bytes,
        pages_per_batch: 1,
        redo_threads: RedoThreads::new(NonZeroUsize::MIN),
        store: StoreSettings::Memory(MemoryStores::default()),
        ..quiet_settings()
    };
    Node::with_base(settings, empty_base())
}

fn append_page(node: &mut Node, block: u32) {
    let record = node.writer.full_page(main_fork(16384), block, 1);
    node.append(record);
    node.make_durable();
}

#[test]
fn a_round_writes_in_pieces_while_records_arrive() {
    let mut node = node(4 << 20);
    let (store, began) = (node.memory_store(), Instant::now());
    assert_eq!(store.incremental_commits(), 0, "the import");
    for block in 0.. {
        append_page(&mut node, block);
        if store.incremental_commits() >= 20 {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "after {block} pages");
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn a_requested_round_writes_whole_files() {
    let mut node = node(1 << 30);
    (0..100).for_each(|block| append_page(&mut node, block));
    node.coalesce();
    // The first page may still have the way that was chosen before the request.
    assert!(node.memory_store().incremental_commits() <= 1);
}
