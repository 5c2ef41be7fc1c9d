//! Imports that share the files of another volume's store.

use client::{
    HeldVolume, ImportOrigin, Source, Taken, create_volume_beside, import_base_from, observe_volume,
    take_volume,
};
use quorum::follow::Taker;
use storage_service::derived::{DerivedError, ReadPage};
use storage_service::node::Condition;
use types::{Base, ClusterFacts, ContentItem, Lsn, PageKey, PgMajor, RelFork, Share, SlruKind, VolumeId};
use uuid::Uuid;

use crate::derived_damage::noise;
use crate::derived_support::{
    BASE, FACTS, Node, WalWriter, control_file, empty_base, main_fork, quiet_settings, rel, wait_until,
};
use crate::six_nodes::{Six, request, silently};

const NEWER: ClusterFacts = ClusterFacts {
    system_identifier: 9,
    catalog_version: 202_307_071,
    pg_major: PgMajor::V16,
    ..FACTS
};
const NEW_BASE: Base = Base {
    id: Uuid::from_u128(2),
    lsn: Lsn(BASE.0 + (16 << 20)),
};
const TABLE: u32 = 16384;
const CATALOG: u32 = 1259;
const OBSOLETE: u32 = 1260;
const BLOCKS: u32 = 6;
/// A page of the table that is stored as a chain.
const CHAINED: u32 = 2;
const OLD_SLRU_PAGE: PageKey = PageKey::Slru {
    kind: SlruKind::MultiXactMember,
    page: 7,
};

/// The table was truncated from ten blocks, and its reset is still needed.
fn origin() -> (Node, impl Sized) {
    let mut items = empty_base();
    items.push(ContentItem::File {
        path: "pg_wal/00000002.history".to_owned(),
        content: "old".into(),
    });
    items.push(ContentItem::SlruPages {
        kind: SlruKind::MultiXactMember,
        first_page: 7,
        pages: vec![5; 8192].into(),
    });
    let mut old = Node::with_base(quiet_settings(), items);
    for number in [TABLE, CATALOG, OBSOLETE] {
        for block in 0..10 {
            let record = old
                .writer
                .heap_insert(main_fork(number), block, 1, &noise(block)[..3000]);
            old.append(record);
        }
    }
    old.coalesce();
    let reader = old.derived.hold(old.end()).unwrap();
    let record = old
        .writer
        .heap_insert(main_fork(TABLE), CHAINED, 2, b"second row");
    old.append(record);
    let record = old.writer.truncate(rel(TABLE), BLOCKS);
    old.append(record);
    old.coalesce();
    assert_eq!(old.derived.stats().images_written, 30);
    (old, reader)
}

fn import(old: &Node, at: Lsn, shared: &[(RelFork, u32)]) -> Result<Node, DerivedError> {
    let mut new = Node::new();
    let (derived, fork) = (&new.derived, main_fork(CATALOG));
    derived.begin_import_from(Some((&old.derived, at)), NEW_BASE, NEWER, Share::WHOLE)?;
    derived.import_shared_forks(NEW_BASE, shared)?;
    let items = vec![
        ContentItem::RelationSize { fork, blocks: 1 },
        ContentItem::RelationPages {
            fork,
            first_block: 0,
            pages: vec![9; 8192].into(),
        },
        ContentItem::ControlFile(control_file(&NEWER)),
    ];
    derived.import_items(NEW_BASE, items)?;
    new.view
        .send_modify(|view| (view.scl, view.vdl) = (NEW_BASE.lsn, NEW_BASE.lsn));
    derived.finish_import(NEW_BASE)?;
    new.writer = WalWriter::new(NEWER, NEW_BASE.lsn);
    Ok(new)
}

fn table(node: &Node) -> Vec<ReadPage> {
    Vec::from_iter((0..10).map(|block| node.page(main_fork(TABLE), block, node.end())))
}

#[test]
fn a_base_has_the_shared_forks_and_nothing_else_of_its_origin() {
    let (old, _reader) = origin();
    let mut new = import(&old, old.end(), &[(main_fork(TABLE), BLOCKS)]).unwrap();
    let (pages, at) = (table(&old), NEW_BASE.lsn);
    assert!(matches!(
        pages[BLOCKS as usize - 1..],
        [ReadPage::Page(_), ReadPage::Zeros, ..]
    ));
    old.derived.shut_down();
    std::fs::remove_dir_all(old.directory.path()).unwrap();
    for _ in 0..2 {
        assert!(table(&new) == pages);
        let sizes = [TABLE, CATALOG, OBSOLETE].map(|number| new.size(main_fork(number), at));
        assert_eq!(sizes, [Some(BLOCKS), Some(1), None]);
        let fills = [(CATALOG, 0), (CATALOG, 1), (OBSOLETE, 0)];
        let fills = fills.map(|(number, block)| new.fill(main_fork(number), block, at));
        assert_eq!(fills, [Some(9), None, None]);
        assert!(new.derived.page(OLD_SLRU_PAGE, at).unwrap() == ReadPage::Zeros);
        assert!(
            !new.image(at)
                .1
                .iter()
                .any(|item| matches!(item, ContentItem::File { .. }))
        );
        let idle = Node::new().derived.stats().memory_bytes;
        wait_until("the resets are done", || new.derived.stats().memory_bytes <= idle);
        new = new.restart();
    }
}

#[test]
fn a_chain_of_the_earlier_version_is_not_continued_and_the_origin_stays_as_it_was() {
    let (old, _reader) = origin();
    let mut new = import(&old, old.end(), &[(main_fork(TABLE), BLOCKS)]).unwrap();
    let before = table(&old);
    let record = new.writer.heap_insert(main_fork(TABLE), CHAINED, 3, b"third row");
    new.append(record);
    new.wait_indexed();
    let changed = table(&new);
    assert!(matches!(changed[CHAINED as usize], ReadPage::Page(_)) && changed != before);
    new.coalesce();
    assert_eq!(new.derived.stats().images_written, 1);
    assert!(table(&new.restart()) == changed && table(&old) == before);
}

#[test]
fn an_origin_is_refused_at_another_position_and_a_fork_with_another_size() {
    let (mut old, _reader) = origin();
    let refusal = |old: &Node, at, shared: &[_]| import(old, at, shared).err().unwrap().to_string();
    for fork in [(main_fork(TABLE), 10), (main_fork(TABLE + 1), BLOCKS)] {
        assert!(refusal(&old, old.end(), &[fork]).contains("the origin has no"));
    }
    let earlier = old.end();
    let record = old.writer.full_page(main_fork(TABLE), 0, 1);
    old.append(record);
    assert!(refusal(&old, old.end(), &[]).contains("is persisted at"));
    old.coalesce();
    assert!(refusal(&old, earlier, &[]).contains("is persisted at"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_missed_the_end_of_its_origin_shares_the_same_pages() {
    let mut six = Six::start().await;
    let (mut writer, mut config) = (six.import().await, six.config());
    writer.commit(0).await;
    six.stop_node(5).await;
    let end = writer.commit(1).await;
    drop(writer);
    let fence = HeldVolume::take(&config, &request(1).owner, Taker::Tool, false).await;
    fence.unwrap().release().await;
    six.start_node(5).await;
    let origin = ImportOrigin {
        volume: observe_volume(&config).await.unwrap(),
        transport: config.transport.clone(),
        forks: vec![(main_fork(TABLE), 2)],
    };
    assert_eq!(origin.volume.vdl, end);
    origin.coalesce().await.unwrap();

    config.volume = Some(VolumeId::random());
    create_volume_beside(&config, &origin.volume.membership, None, false)
        .await
        .unwrap();
    let Taken::Empty(empty) = take_volume(&config, request(2), &silently).await.unwrap() else {
        panic!("a new volume is empty")
    };
    let source = Source {
        base: NEW_BASE,
        facts: NEWER,
        bytes: 8192,
        items: futures::stream::iter([Ok(ContentItem::ControlFile(control_file(&NEWER)))]),
    };
    let imported = import_base_from(&config, *empty, Some(&origin), source, &silently).await;
    assert_eq!(imported.unwrap().incomplete, [""; 0]);
    let last = PageKey::Relation {
        rel: main_fork(TABLE),
        block: 1,
    };
    let segments = (0..6).flat_map(|index| six.node(index).segments().list());
    let pages = Vec::from_iter(segments.map(|listed| match listed.condition {
        Condition::Open(open) => open.derived.page(last, open.derived.applied_lsn()).unwrap(),
        _ => panic!("a segment is not open"),
    }));
    assert!(matches!(pages[0], ReadPage::Page(_)) && pages == vec![pages[0].clone(); 12]);
}
