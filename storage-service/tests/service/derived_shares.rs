//! A page store that holds one share: what it refuses, and how it narrows.

use std::time::Duration;

use bytes::Bytes;
use storage_service::derived::store::{FjallSettings, MemoryStores, PageStore, Space, StoreSettings};
use storage_service::derived::{DerivedError, DerivedSettings, OpenSnapshot, ReadPage};
use types::{
    Base, ComputeId, ContentItem, DatabaseKey, ForkNumber, Lsn, PageKey, RelFork, STRIPE_BLOCKS, Share,
};

use crate::derived_damage::noise;
use crate::derived_support::{
    BASE, DATABASE, FACTS, Node, empty_base, main_fork, quiet_settings, wait_until,
};

const RELATION: u32 = 16384;

fn share(text: &str) -> Share {
    text.parse().unwrap()
}

/// Returns the first block of each of twenty stripes, which are of all four quarters.
fn blocks() -> impl Iterator<Item = u32> {
    (0..20).map(|stripe| stripe * STRIPE_BLOCKS)
}

fn block_outside(share: Share) -> u32 {
    blocks()
        .find(|block| !share.holds_block(main_fork(RELATION), *block))
        .unwrap()
}

fn node_in_memory() -> Node {
    let settings = DerivedSettings {
        store: StoreSettings::Memory(MemoryStores::default()),
        ..quiet_settings()
    };
    Node::with_base(settings, empty_base())
}

fn write_all(node: &mut Node, fill: u8) -> Lsn {
    for block in blocks() {
        let record = node.writer.full_page(main_fork(RELATION), block, fill);
        node.append(record);
    }
    node.make_durable();
    node.wait_indexed();
    node.end()
}

fn narrow(node: &Node, share: Share) {
    node.derived.narrow(share);
    wait_until("the store has narrowed", || {
        let base = node.derived.base().unwrap();
        base.share == share && !base.is_narrowing
    });
}

/// Checks that the pages of `share` have this content, and that all others are refused.
fn assert_holds(node: &Node, fork: RelFork, share: Share, fill: u8) {
    for block in blocks() {
        let key = PageKey::Relation { rel: fork, block };
        if share.holds(&key) {
            assert_eq!(node.fill(fork, block, node.end()), Some(fill), "{key}");
            continue;
        }
        let answers = [
            node.derived.page(key, node.end()).map(drop),
            node.derived.compressed_pages(&[key], node.end()).map(drop),
            node.derived
                .unchanged(fork, block, node.end(), node.end())
                .map(drop),
        ];
        for answer in answers {
            assert!(
                matches!(answer, Err(DerivedError::OtherShare { .. })),
                "{key}: {answer:?}"
            );
        }
    }
    assert_eq!(
        node.size(fork, node.end()),
        blocks().last().map(|block| block + 1)
    );
}

fn stored_outside(node: &Node, share: Share) -> usize {
    let view = node.memory_store().view();
    let keys = view
        .versions(Space::Pages, &[], &[u8::MAX; 64])
        .map(|version| PageKey::from_bytes(version.unwrap().key[..].try_into().unwrap()).unwrap());
    keys.filter(|key| !share.holds(key)).count()
}

#[test]
fn a_page_of_another_share_is_refused_and_never_zeros() {
    let (mut node, fork) = (node_in_memory(), main_fork(RELATION));
    write_all(&mut node, 1);
    node.coalesce();
    // These records are still in the index when the store narrows.
    write_all(&mut node, 2);
    narrow(&node, share("1/2"));
    assert_holds(&node, fork, share("1/2"), 2);
    write_all(&mut node, 3);
    assert_holds(&node, fork, share("1/2"), 3);
    narrow(&node, share("3/4"));
    write_all(&mut node, 4);
    let node = node.restart();
    node.coalesce();
    assert_holds(&node, fork, share("3/4"), 4);
    assert_eq!(stored_outside(&node, share("3/4")), 0);
}

#[test]
fn a_read_that_races_with_narrowing_gets_its_page_or_a_refusal() {
    let (mut node, half) = (Node::new(), share("0/2"));
    let end = write_all(&mut node, 7);
    node.coalesce();
    let key = PageKey::Relation {
        rel: main_fork(RELATION),
        block: block_outside(half),
    };
    std::thread::scope(|scope| {
        scope.spawn(|| narrow(&node, half));
        loop {
            match node.derived.page(key, end) {
                Ok(ReadPage::Page(page)) => assert_eq!(page[8191], 7),
                Err(DerivedError::OtherShare { .. }) => break,
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn a_store_never_widens_or_changes_sides() {
    let mut node = Node::new();
    write_all(&mut node, 1);
    narrow(&node, share("0/2"));
    for (other, fill) in [(Share::WHOLE, 2), (share("1/4"), 3)] {
        node.derived.narrow(other);
        write_all(&mut node, fill);
        node.coalesce();
        assert_holds(&node, main_fork(RELATION), share("0/2"), fill);
    }
}

#[test]
fn readers_at_old_positions_keep_the_pages_that_the_store_gives_up() {
    let mut settings = quiet_settings();
    settings.idle_before_round = Duration::from_millis(20);
    let (mut node, half) = (Node::with_base(settings, empty_base()), share("0/2"));
    let (fork, block, replica) = (main_fork(RELATION), block_outside(half), ComputeId::random());
    node.derived.keep_pages_readable(replica, BASE).unwrap();
    let old = write_all(&mut node, 1);
    let export = node.derived.hold(old).unwrap();
    node.derived.keep_pages_readable(replica, old).unwrap();
    write_all(&mut node, 2);
    node.derived.narrow(half);
    wait_until("the share is persisted", || {
        node.derived.base().unwrap().is_narrowing
    });
    node.derived.keep_pages_readable(replica, old).unwrap();
    node.coalesce();
    assert_eq!(node.fill(fork, block, old), Some(1));
    drop(export);
    node.derived.keep_pages_readable(replica, old).unwrap();
    let end = write_all(&mut node, 3);
    node.coalesce();
    assert_eq!(node.fill(fork, block, old), Some(1), "the replica is still there");
    node.derived.keep_pages_readable(replica, end).unwrap();
    narrow(&node, half);
    assert_holds(&node, fork, half, 3);
}

#[test]
fn a_restart_completes_the_deletion() {
    let (mut node, half) = (node_in_memory(), share("1/2"));
    let end = write_all(&mut node, 1);
    node.coalesce();
    let export = node.derived.hold(end).unwrap();
    node.derived.narrow(half);
    wait_until("the share is persisted", || {
        node.derived.base().unwrap().is_narrowing
    });
    assert!(stored_outside(&node, half) > 0);
    node.derived.shut_down();
    drop(export);
    let node = node.restart();
    assert_holds(&node, main_fork(RELATION), half, 1);
    wait_until("the rest is deleted", || stored_outside(&node, half) == 0);
}

#[test]
fn a_member_copies_a_database_from_its_own_pages() {
    let (mut node, half) = (Node::new(), share("1/2"));
    write_all(&mut node, 5);
    narrow(&node, half);
    let record = node
        .writer
        .copy_database(DATABASE, DatabaseKey { spc: 16999, db: 77 });
    node.append(record);
    node.coalesce();
    let mut copy = main_fork(RELATION);
    (copy.rel.spc, copy.rel.db) = (16999, 77);
    assert_holds(&node, copy, half, 5);
}

#[test]
fn an_import_keeps_its_share_all_sizes_and_the_init_forks() {
    let (node, quarter) = (node_in_memory(), share("2/4"));
    let (fork, base) = (
        main_fork(RELATION),
        Base {
            id: uuid::Uuid::new_v4(),
            lsn: BASE,
        },
    );
    let init = RelFork {
        fork: ForkNumber::Init,
        ..fork
    };
    let page = |fork, first_block| ContentItem::RelationPages {
        fork,
        first_block,
        pages: Bytes::from(vec![9; 8192]),
    };
    let mut items = empty_base();
    for fork in [fork, init] {
        items.extend(blocks().map(|block| page(fork, block)));
        items.push(ContentItem::RelationSize {
            fork,
            blocks: blocks().last().unwrap() + 1,
        });
    }
    node.derived.begin_import_of_share(base, FACTS, quarter).unwrap();
    node.derived.import_items(base, items).unwrap();
    node.derived.finish_import(base).unwrap();
    assert_holds(&node, fork, quarter, 9);
    assert_holds(&node, init, Share::WHOLE, 9);
    assert_eq!(stored_outside(&node, quarter), 0);
}

#[test]
fn a_snapshot_carries_its_share() {
    let mut node = Node::new();
    write_all(&mut node, 1);
    narrow(&node, share("0/2"));
    let root = node.directory.path().join("copy");
    assert_eq!(node.derived.snapshot(&root).unwrap().base.share, share("0/2"));
    let copy = OpenSnapshot::open(&root, &node.settings).unwrap();
    assert!(copy.narrow(share("1/4")).is_err() && copy.narrow(Share::WHOLE).is_err());
    copy.narrow(share("2/4")).unwrap();
    assert_eq!(copy.place().unwrap().base.share, share("2/4"));
}

#[test]
fn a_store_that_has_narrowed_has_freed_the_space_of_the_other_pages() {
    let settings = DerivedSettings {
        store: StoreSettings::Fjall(FjallSettings {
            value_file_bytes: 128 << 10,
            ..FjallSettings::default()
        }),
        ..quiet_settings()
    };
    let (mut items, fork) = (empty_base(), main_fork(RELATION));
    items.extend(blocks().map(|first_block| {
        let bytes = (first_block..).flat_map(noise).take(16 * 8192);
        ContentItem::RelationPages {
            fork,
            first_block,
            pages: Vec::from_iter(bytes).into(),
        }
    }));
    let blocks = 20 * STRIPE_BLOCKS;
    items.push(ContentItem::RelationSize { fork, blocks });
    let node = Node::with_base(settings, items);
    let before = node.derived.stats().store_bytes;
    narrow(&node, share("1/4"));
    let snapshot = node.derived.lend_snapshot(BASE).unwrap();
    let after: u64 = snapshot.listing.files.iter().map(|file| file.bytes).sum();
    assert!(after < before * 2 / 3, "{after} of {before} bytes are left");
}
