//! Readers at old positions: they keep seeing the same content, and hold nothing back.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use storage_service::derived::store::{MemoryStores, PageStore, Space, StoreSettings};
use storage_service::derived::{DerivedError, ReadPage, ReadPoint};
use types::{ComputeId, ContentItem, Lsn, PageKey};

use crate::derived_support::{Node, empty_base, main_fork, quiet_settings, rel, wait_until};

#[test]
fn an_old_read_point_holds_nothing_back() {
    let mut node = Node::new();
    let fork = main_fork(16384);
    let record = node.writer.full_page(fork, 0, 1);
    let old = node.append(record);
    node.wait_indexed();
    let held = node.derived.hold(old).unwrap();
    let image = node.image(old);
    for round in 2..8 {
        let record = node.writer.full_page(fork, 0, round);
        node.append(record);
        let record = node.writer.full_page(fork, u32::from(round), round);
        node.append(record);
        node.coalesce();
        assert_eq!(node.derived.applied_lsn(), node.end());
        assert_eq!(node.fill(fork, 0, old), Some(1));
        assert_eq!(node.fill(fork, u32::from(round), old), None);
        assert_eq!(node.size(fork, old), Some(1));
        assert_eq!(node.image(old), image);
    }
    held.check().unwrap();
    drop(held);
    assert!(matches!(node.derived.hold(old), Err(DerivedError::TooOld { .. })));
    assert!(node.derived.relation_size(fork, old).is_err());
}

#[test]
fn everything_stays_readable_from_a_replicas_position_on() {
    let mut settings = quiet_settings();
    settings.idle_before_round = Duration::from_millis(20);
    let mut node = Node::with_base(settings, empty_base());
    let fork = main_fork(16384);
    let fill = |node: &mut Node, byte| {
        let record = node.writer.full_page(fork, 0, byte);
        let end = node.append(record);
        node.wait_indexed();
        end
    };
    let position = fill(&mut node, 1);
    let replica = ComputeId::random();
    node.derived.keep_readable(replica, position).unwrap();
    let later = fill(&mut node, 2);
    fill(&mut node, 3);
    node.make_durable();
    std::thread::sleep(Duration::from_millis(300)); // for several rounds
    assert!(node.derived.applied_lsn() <= position);
    assert_eq!(node.fill(fork, 0, position), Some(1));
    assert_eq!(node.fill(fork, 0, later), Some(2));
    // What must be persisted does not wait for a replica.
    node.coalesce();
    assert_eq!(node.derived.applied_lsn(), node.end());
    let refused = node.derived.keep_readable(replica, later);
    assert!(matches!(refused, Err(DerivedError::TooOld { .. })));
}

#[test]
fn a_reader_for_whom_too_much_would_be_kept_is_told_that_it_is_too_old() {
    let mut settings = quiet_settings();
    settings.held_bytes = 100 * 8192;
    let mut node = Node::with_base(settings, empty_base());
    let fork = main_fork(16384);
    let mut held = None;
    for fill in 1..4 {
        for block in 0..200 {
            let record = node.writer.full_page(fork, block, fill);
            node.append(record);
        }
        node.coalesce();
        held.get_or_insert_with(|| node.derived.hold(node.end()).unwrap());
    }
    let held = held.unwrap();
    wait_until("it is told", || held.check().is_err());
    assert!(matches!(held.check(), Err(DerivedError::TooOld { .. })));
    let key = PageKey::Relation { rel: fork, block: 0 };
    assert!(node.derived.page(key, held.at()).is_err());
    assert_eq!(node.fill(fork, 0, node.end()), Some(3));
}

#[test]
fn a_reader_whose_read_point_was_revoked_does_not_release_the_next_one_there() {
    let mut node = Node::new();
    let fork = main_fork(16384);
    let mut held = Vec::new();
    // One more than there may be: the first one is revoked.
    for block in 0..65 {
        let record = node.writer.full_page(fork, block, 1);
        node.append(record);
        node.wait_indexed();
        held.push(node.derived.hold(node.end()).unwrap());
    }
    let revoked = held.remove(0);
    assert!(revoked.check().is_err());
    let next = node.derived.hold(revoked.at()).unwrap();
    assert!(revoked.check().is_err());
    drop(revoked);
    next.check().unwrap();
}

#[derive(Clone, Debug)]
enum Step {
    Fill(u32, u32, u8),
    Create(u32),
    Drop(u32),
    Truncate(u32, u32),
    Hold,
    Release(usize),
    Coalesce,
}

const RELATIONS: u32 = 3;
const BLOCKS: u32 = 4;

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..RELATIONS, 0..BLOCKS, 1..250_u8).prop_map(|(rel, block, fill)| Step::Fill(rel, block, fill)),
        1 => (0..RELATIONS).prop_map(Step::Create),
        1 => (0..RELATIONS).prop_map(Step::Drop),
        1 => (0..RELATIONS, 0..BLOCKS).prop_map(|(rel, blocks)| Step::Truncate(rel, blocks)),
        3 => Just(Step::Hold),
        2 => any::<usize>().prop_map(Step::Release),
        3 => Just(Step::Coalesce),
    ];
    prop::collection::vec(step, 1..60)
}

/// Everything that can be read at a position.
#[derive(PartialEq, Debug)]
struct Seen {
    pages: Vec<ReadPage>,
    sizes: Vec<Option<u32>>,
    image: Vec<String>,
}

fn look(node: &Node, at: Lsn) -> Seen {
    let forks = || (0..RELATIONS).map(|number| main_fork(16384 + number));
    let keys: Vec<PageKey> = forks()
        .flat_map(|rel| (0..BLOCKS).map(move |block| PageKey::Relation { rel, block }))
        .collect();
    let (_, image) = node.image(at);
    let mut image: Vec<String> = image
        .iter()
        .map(|item: &ContentItem| format!("{item:?}"))
        .collect();
    image.sort();
    Seen {
        pages: node.derived.pages(&keys, at).unwrap(),
        sizes: forks().map(|fork| node.size(fork, at)).collect(),
        image,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn a_read_point_sees_the_same_for_as_long_as_it_is_held(steps in steps()) {
        let mut settings = quiet_settings();
        settings.store = StoreSettings::Memory(MemoryStores::default());
        let mut node = Node::with_base(settings, empty_base());
        let mut held: Vec<(ReadPoint, Seen)> = Vec::new();
        for step in steps {
            match step {
                Step::Fill(number, block, fill) => {
                    let record = node.writer.full_page(main_fork(16384 + number), block, fill);
                    node.append(record);
                }
                Step::Create(number) => {
                    let record = node.writer.create(main_fork(16384 + number));
                    node.append(record);
                }
                Step::Drop(number) => {
                    let record = node.writer.commit_dropping(700, &[rel(16384 + number)]);
                    node.append(record);
                }
                Step::Truncate(number, blocks) => {
                    let record = node.writer.truncate(rel(16384 + number), blocks);
                    node.append(record);
                }
                Step::Hold => {
                    node.wait_indexed();
                    let read_point = node.derived.hold(node.end()).unwrap();
                    let seen = look(&node, node.end());
                    held.push((read_point, seen));
                }
                Step::Release(which) if !held.is_empty() => {
                    held.swap_remove(which % held.len());
                }
                Step::Release(_) => {}
                Step::Coalesce => node.coalesce(),
            }
            for (read_point, seen) in &held {
                prop_assert_eq!(&look(&node, read_point.at()), seen);
            }
        }
        // In the end, nothing is left of what was kept for them.
        held.clear();
        let record = node.writer.create(main_fork(1));
        node.append(record);
        node.coalesce();
        let end = node.end();
        let before = look(&node, end);
        let store = node.memory_store();
        wait_until("each page has one version", || {
            let mut versions: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
            for version in store.view().versions(Space::Pages, &[], &[u8::MAX; 64]) {
                *versions.entry(version.unwrap().key).or_default() += 1;
            }
            versions.values().all(|count| *count == 1)
        });
        prop_assert_eq!(look(&node, end), before);
    }
}
