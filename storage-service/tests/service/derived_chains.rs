//! Pages with few changes, which are stored as their records.

use std::collections::BTreeMap;

use proptest::prelude::*;
use storage_service::derived::store::{MemoryStores, PageStore, Space, StoreBatch, StoreSettings};
use storage_service::derived::{DerivedSettings, ReadPage};
use types::{ComputeId, DatabaseKey, Lsn, PageKey, RelFileNode, RelFork};

use crate::derived_damage::noise;
use crate::derived_support::{DATABASE, Node, empty_base, main_fork, quiet_settings, rel, wait_until};

/// They are not adjacent.
const BLOCKS: [u32; 4] = [0, 2, 17, 40];

struct Table {
    node: Node,
    /// The number of rows in each page.
    rows: BTreeMap<u32, u16>,
}

fn fork() -> RelFork {
    main_fork(16384)
}

impl Table {
    fn new() -> Table {
        let settings = DerivedSettings {
            store: StoreSettings::Memory(MemoryStores::default()),
            ..quiet_settings()
        };
        Table {
            node: Node::with_base(settings, empty_base()),
            rows: BTreeMap::new(),
        }
    }

    /// The first row of a page is large, and the others are small.
    fn insert(&mut self, block: u32) {
        let rows = self.rows.entry(block).or_default();
        *rows += 1;
        let row = noise(block + u32::from(*rows));
        let row = &row[..if *rows == 1 { 3000 } else { 20 }];
        let record = self.node.writer.heap_insert(fork(), block, *rows, row);
        self.node.append(record);
    }

    fn pages(&self, fork: RelFork, at: Lsn) -> [ReadPage; BLOCKS.len()] {
        BLOCKS.map(|block| self.node.page(fork, block, at))
    }

    /// Returns the pages as the log gives them, after checking that a round leaves them so.
    fn coalesce(&self) -> [ReadPage; BLOCKS.len()] {
        self.node.wait_indexed();
        let before = self.pages(fork(), self.node.end());
        assert!(
            !before.iter().any(|page| matches!(page, ReadPage::Failed(_))),
            "{before:?}"
        );
        self.node.coalesce();
        assert!(self.pages(fork(), self.node.end()) == before);
        before
    }

    /// Returns the sizes of a page's stored versions, oldest first.
    fn stored(&self, block: u32) -> Vec<usize> {
        let key = |block| PageKey::Relation { rel: fork(), block }.to_bytes();
        let view = self.node.memory_store().view();
        let versions = view.scan(Space::Pages, &key(block), &key(block + 1));
        versions.map(|version| version.unwrap().1.len()).collect()
    }
}

#[test]
fn a_page_gets_an_image_only_when_its_chain_is_long() {
    let (mut table, mut written_bytes) = (Table::new(), 0);
    for _ in 0..40 {
        table.insert(0);
        table.coalesce();
        wait_until("the replaced versions are gone", || match table.stored(0)[..] {
            [image] => image > 3000,
            [image, chain] => image > 3000 && chain <= 1024,
            _ => false,
        });
        written_bytes += table.stored(0).last().unwrap();
    }
    assert_eq!(table.node.derived.stats().images_written, 4);
    assert!(written_bytes < 40 * 1000, "{written_bytes}");
}

#[test]
fn a_sweep_over_adjacent_pages_leaves_images() {
    let mut table = Table::new();
    for _ in 0..2 {
        (0..10).for_each(|block| table.insert(block));
        table.coalesce();
    }
    assert_eq!(table.node.derived.stats().images_written, 20);
}

#[test]
fn the_copy_of_a_database_has_what_its_chains_give() {
    let mut table = Table::new();
    for _ in 0..2 {
        BLOCKS.into_iter().for_each(|block| table.insert(block));
        table.coalesce();
    }
    let (pages, db) = (table.coalesce(), 20_000);
    let record = table
        .node
        .writer
        .copy_database(DATABASE, DatabaseKey { db, ..DATABASE });
    let end = table.node.append(record);
    table.node.coalesce();
    let rel = RelFileNode { db, ..fork().rel };
    assert!(table.pages(RelFork { rel, ..fork() }, end) == pages);
}

#[test]
fn a_damaged_chain_or_base_is_refused_until_a_peers_copy_replaces_it() {
    for damaged in 0..2 {
        let mut table = Table::new();
        for _ in 0..2 {
            table.insert(0);
            table.coalesce();
        }
        let (store, key) = (
            table.node.memory_store(),
            PageKey::Relation {
                rel: fork(),
                block: 0,
            },
        );
        let stored = store
            .view()
            .scan(Space::Pages, &key.to_bytes(), &[255])
            .nth(damaged);
        let ((version, value), mut batch) = (stored.unwrap().unwrap(), StoreBatch::default());
        batch.put(
            Space::Pages,
            &version.key,
            version.lsn,
            value.slice(..value.len() - 1),
        );
        store.commit(batch).unwrap();
        table.insert(0);
        table.node.coalesce();
        let end = table.node.end();
        assert!(matches!(table.node.page(fork(), 0, end), ReadPage::Failed(_)));
        assert!(table.node.derived.take_copy(key, &[7; 8192], end).unwrap());
        assert_eq!(table.node.fill(fork(), 0, end), Some(7));
    }
}

#[test]
fn the_scrub_finds_a_chain_that_cannot_be_applied() {
    let mut table = Table::new();
    for _ in 0..2 {
        table.insert(0);
        table.coalesce();
    }
    let (store, key) = (
        table.node.memory_store(),
        PageKey::Relation {
            rel: fork(),
            block: 0,
        },
    );
    let base = store.view().scan(Space::Pages, &key.to_bytes(), &[255]).next();
    let mut batch = StoreBatch::default();
    batch.delete(Space::Pages, &base.unwrap().unwrap().0);
    store.commit(batch).unwrap();
    std::fs::write(table.node.directory.path().join("scrub.json"), "torn").unwrap();
    table.node.reopen();
    table.node.wait_indexed();
    while table.node.derived.stats().scrub.completed_at == 0 {
        table.node.derived.scrub_some(crate::derived_support::BASE);
    }
    assert_eq!(table.node.derived.stats().scrub.findings, 1);
}

#[derive(Clone, Debug)]
enum Step {
    Insert(u32),
    Truncate(u32),
    Coalesce,
    Hold,
    Release(usize),
    MoveReplica,
}

fn step() -> impl Strategy<Value = Step> {
    let block = || prop::sample::select(&BLOCKS[..]);
    prop_oneof![
        20 => block().prop_map(Step::Insert),
        1 => block().prop_map(Step::Truncate),
        6 => Just(Step::Coalesce),
        3 => Just(Step::Hold),
        2 => any::<usize>().prop_map(Step::Release),
        1 => Just(Step::MoveReplica),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn readers_at_old_positions_keep_the_bases_of_their_chains(steps in prop::collection::vec(step(), 60..160)) {
        let (mut table, replica) = (Table::new(), ComputeId::random());
        let (mut held, mut for_replica) = (Vec::new(), Vec::new());
        for step in steps {
            match step {
                Step::Insert(block) => table.insert(block),
                Step::Truncate(blocks) => {
                    let record = table.node.writer.truncate(rel(16384), blocks);
                    table.node.append(record);
                    table.rows.split_off(&blocks);
                }
                Step::Coalesce => drop(table.coalesce()),
                Step::Hold => {
                    table.node.wait_indexed();
                    let end = table.node.end();
                    held.push((table.node.derived.hold(end).unwrap(), table.pages(fork(), end)));
                }
                Step::Release(which) if !held.is_empty() => drop(held.swap_remove(which % held.len())),
                Step::Release(_) => {}
                Step::MoveReplica => for_replica = vec![(table.node.end(), table.coalesce())],
            }
            table.node.wait_indexed();
            for (read_point, pages) in &held {
                prop_assert!(table.pages(fork(), read_point.at()) == *pages);
            }
            if let Some((position, _)) = for_replica.first() {
                table.node.derived.keep_pages_readable(replica, *position).unwrap();
                for_replica.push((table.node.end(), table.pages(fork(), table.node.end())));
                for (at, pages) in &for_replica {
                    prop_assert!(table.pages(fork(), *at) == *pages);
                }
            }
        }
        held.clear();
        let pages = table.coalesce();
        table.node.derived.keep_pages_readable(replica, table.node.end()).unwrap();
        wait_until("each page has an image and a chain at most", || {
            BLOCKS.iter().all(|block| table.stored(*block).len() <= 2)
        });
        prop_assert!(table.pages(fork(), table.node.end()) == pages);
    }
}
