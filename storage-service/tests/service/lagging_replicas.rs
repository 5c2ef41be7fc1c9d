//! Replicas that read below the persisted state.

use proptest::prelude::*;
use storage_service::derived::store::{MemoryStores, PageStore, Space, StoreSettings};
use storage_service::derived::{DerivedError, DerivedSettings, ReadPage};
use storage_service::log::DiskPressure;
use types::{ComputeId, DatabaseKey, Lsn, PageKey};

use crate::derived_damage::{files_below, flip_a_bit, key, table};
use crate::derived_support::{DATABASE, Node, empty_base, main_fork, quiet_settings, rel, wait_until};

const RELATIONS: u32 = 2;
const BLOCKS: u32 = 3;

fn node_with_a_replica(mut settings: DerivedSettings) -> (Node, ComputeId) {
    settings.store = StoreSettings::Memory(MemoryStores::default());
    let (node, replica) = (Node::with_base(settings, empty_base()), ComputeId::random());
    node.derived.keep_pages_readable(replica, node.end()).unwrap();
    (node, replica)
}

/// Changes a page twice in one round. Returns the position between the two changes.
fn round(node: &mut Node, fill: u8) -> Lsn {
    let ends = [fill, fill + 1].map(|fill| {
        let record = node.writer.full_page(table(), 0, fill);
        node.append(record)
    });
    node.coalesce();
    ends[0]
}

fn images(node: &Node) -> usize {
    node.memory_store()
        .view()
        .versions(Space::Pages, &[], &[u8::MAX; 64])
        .count()
}

fn assert_loses(node: &Node, replica: ComputeId, at: Lsn) {
    wait_until("the position is lost", || {
        node.derived.keep_pages_readable(replica, at).is_err()
    });
    assert!(matches!(
        node.derived.page(key(0), at),
        Err(DerivedError::TooOld { .. })
    ));
    wait_until("the old images are deleted", || images(node) == 1);
}

#[test]
fn a_replica_lags_by_more_records_than_the_index_holds() {
    const PAGES: u32 = 200;
    let (mut node, replica) = node_with_a_replica(DerivedSettings {
        index_bytes: 1 << 20,
        ..quiet_settings()
    });
    let keys: Vec<_> = (0..PAGES).map(key).collect();
    let (start, mut seen) = (node.end(), Vec::new());
    for row in 1..=200 {
        node.derived.keep_pages_readable(replica, start).unwrap();
        for block in 0..PAGES {
            let record = node.writer.heap_insert(table(), block, row, &[row as u8; 4]);
            node.append(record);
        }
        if row % 30 == 0 {
            node.make_durable();
            node.wait_indexed();
            seen.push((node.end(), node.derived.pages(&keys, node.end()).unwrap()));
        }
    }
    assert!(node.derived.applied_lsn() > seen[0].0);
    for (at, pages) in seen {
        node.derived.keep_pages_readable(replica, at).unwrap();
        assert!(pages.iter().all(|page| matches!(page, ReadPage::Page(_))));
        assert!(node.derived.pages(&keys, at).unwrap() == pages);
    }
}

#[test]
fn a_replica_loses_its_position_when_the_disk_is_short() {
    let (mut node, replica) = node_with_a_replica(quiet_settings());
    let at = round(&mut node, 1);
    round(&mut node, 3);
    assert_eq!(node.fill(table(), 0, at), Some(1));
    node.derived.expire_snapshots(DiskPressure::Short);
    assert_loses(&node, replica, at);
}

#[test]
fn a_replica_beyond_the_limit_loses_its_position_and_a_nearer_one_does_not() {
    let (mut node, far) = node_with_a_replica(DerivedSettings {
        max_replica_lag_bytes: 7 * 8192,
        ..quiet_settings()
    });
    let positions = [1, 3, 5].map(|fill| round(&mut node, fill));
    assert_eq!(node.fill(table(), 0, positions[0]), Some(1));
    let near = ComputeId::random();
    node.derived.keep_pages_readable(near, positions[2]).unwrap();
    round(&mut node, 7);
    wait_until("the oldest images are deleted", || images(&node) == 3);
    assert!(node.derived.keep_pages_readable(far, positions[0]).is_err());
    assert_eq!(node.fill(table(), 0, positions[2]), Some(5));
    round(&mut node, 9);
    round(&mut node, 11);
    assert_loses(&node, near, positions[2]);
}

#[test]
fn a_damaged_index_file_gives_an_error_and_no_page() {
    let (mut node, _) = node_with_a_replica(quiet_settings());
    let at = round(&mut node, 1);
    assert_eq!(node.fill(table(), 0, at), Some(1));
    flip_a_bit(&files_below(&node.directory.path().join("past"))[0], 10);
    assert!(node.derived.page(key(0), at).is_err());
}

#[derive(Clone, Debug)]
enum Step {
    Fill(u32, u32, u8),
    Drop(u32),
    Truncate(u32, u32),
    CopyDatabase,
    Coalesce,
    /// The replica replays this many records.
    Replay(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        16 => (0..RELATIONS, 0..BLOCKS, 1..250_u8).prop_map(|(rel, block, fill)| Step::Fill(rel, block, fill)),
        2 => (0..RELATIONS).prop_map(Step::Drop),
        2 => (0..RELATIONS, 0..BLOCKS).prop_map(|(rel, blocks)| Step::Truncate(rel, blocks)),
        1 => Just(Step::CopyDatabase),
        6 => Just(Step::Coalesce),
        3 => (1..8_usize).prop_map(Step::Replay),
    ];
    prop::collection::vec(step, 20..60)
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20, ..ProptestConfig::with_cases(20) })]

    #[test]
    fn every_position_from_that_of_a_replica_on_reads_as_it_did(steps in steps()) {
        let (mut node, replica) = node_with_a_replica(quiet_settings());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let copy = DatabaseKey { db: 6, ..DATABASE };
        let mut keys = Vec::new();
        for db in [DATABASE.db, copy.db] {
            for mut fork in (0..RELATIONS).map(main_fork) {
                fork.rel.db = db;
                keys.extend((0..BLOCKS).map(|block| PageKey::Relation { rel: fork, block }));
            }
        }
        let mut seen = vec![(node.end(), node.derived.pages(&keys, node.end()).unwrap())];
        for step in steps {
            let record = match step {
                Step::Fill(number, block, fill) => Some(node.writer.full_page(main_fork(number), block, fill)),
                Step::Drop(number) => Some(node.writer.commit_dropping(700, &[rel(number)])),
                Step::Truncate(number, blocks) => Some(node.writer.truncate(rel(number), blocks)),
                Step::CopyDatabase => Some(node.writer.copy_database(DATABASE, copy)),
                Step::Coalesce => {
                    node.coalesce();
                    None
                }
                Step::Replay(records) => {
                    seen.drain(..records.min(seen.len() - 1));
                    None
                }
            };
            if let Some(record) = record {
                let end = node.append(record);
                node.make_durable();
                runtime.block_on(node.derived.wait_indexed(end, std::time::Duration::from_secs(30)));
                seen.push((end, node.derived.pages(&keys, end).unwrap()));
            }
            node.derived.keep_pages_readable(replica, seen[0].0).unwrap();
            for (at, pages) in &seen {
                prop_assert!(node.derived.pages(&keys, *at).unwrap() == *pages, "at {at}");
            }
        }
        // Nothing is left once the replica has caught up, apart from one page of transaction state.
        node.coalesce();
        node.derived.keep_pages_readable(replica, node.end()).unwrap();
        let live = seen[seen.len() - 1].1.iter().filter(|page| **page != ReadPage::Zeros).count();
        wait_until("the old images are deleted", || {
            node.derived.request_coalescing(); // only to wake the thread
            images(&node) <= live + 1
        });
    }
}
