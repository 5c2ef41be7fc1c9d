//! When rounds of coalescing give way to commits: they rest, and make the page store sync its files in pieces.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use storage_service::derived::store::{MemoryStores, StoreSettings};
use storage_service::derived::{DerivedSettings, RedoThreads};

use crate::derived_support::{Node, empty_base, main_fork, quiet_settings};

/// Returns the settings of a node that makes a commit to its store for each page.
fn settings(round_wal_bytes: u64) -> DerivedSettings {
    DerivedSettings {
        round_wal_bytes,
        pages_per_batch: 1,
        redo_threads: RedoThreads::new(NonZeroUsize::MIN),
        store: StoreSettings::Memory(MemoryStores::default()),
        ..quiet_settings()
    }
}

fn append_page(node: &mut Node, block: u32) {
    let record = node.writer.full_page(main_fork(16384), block, 1);
    node.append(record);
    node.make_durable();
}

#[test]
fn a_round_writes_in_pieces_while_records_arrive() {
    let mut node = Node::with_base(settings(4 << 20), empty_base());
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
fn a_round_rests_within_a_portion_while_records_arrive() {
    // Each round is one portion, which ends with a rest.
    let settings = DerivedSettings {
        pages_per_batch: 1 << 20,
        ..settings(8 << 20)
    };
    let (mut node, began) = (Node::with_base(settings, empty_base()), Instant::now());
    for first in (0..).step_by(8) {
        (first..first + 8).for_each(|block| append_page(&mut node, block));
        let stats = node.derived.stats();
        if stats.round_rests >= stats.rounds + 5 {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "{stats:?}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn a_requested_round_neither_rests_nor_writes_in_pieces() {
    let mut node = Node::with_base(settings(1 << 30), empty_base());
    (0..100).for_each(|block| append_page(&mut node, block));
    node.coalesce();
    // The first page may still have the way that was chosen before the request.
    assert!(node.memory_store().incremental_commits() <= 1);
    assert_eq!(node.derived.stats().round_rests, 0);
}
