//! The two forms in which heap records clear bits of the visibility map: with references to its pages, and without.

use std::collections::BTreeSet;

use deployment::Binaries;
use pg_quorum_tests::volume::Volume;
use types::{ForkNumber, PageKey, PgMajor};
use wal::{BlockRef, Page, Record, Rmgr};

use crate::redo::replay::{Difference, Replay};
use crate::redo::servers::Servers;
use crate::redo::wrong_redo::{HEAP_BLOCKS_PER_MAP_PAGE, MAP};
use crate::redo::{Run, workload};

/// Names the `bin` directory of an earlier minor release, which then writes a part of the log.
const EARLIER_RELEASE: &str = "PG_QUORUM_TEST_EARLIER_RELEASE";

/// The references that the workload must produce: kind of record and block id.
const REFERENCES: [(&str, u8); 7] = [
    ("INSERT", 1),
    ("MULTI_INSERT", 1),
    ("DELETE", 1),
    ("LOCK", 1),
    ("HOT_UPDATE", 3),
    ("UPDATE", 2),
    ("UPDATE+INIT", 3),
];

fn is_of_map(block: &BlockRef<'_>) -> bool {
    block.rel.fork == ForkNumber::VisibilityMap
}

fn may_clear_bits(record: &Record<'_>) -> bool {
    matches!(record.rmgr, Rmgr::Heap | Rmgr::Heap2) && record.kind_name() != "VISIBLE"
}

/// Finds a bit of the record's own heap pages that is set in our page of the map, but not in the writer's. PostgreSQL's mask
/// hides the whole map.
///
/// The writer may have more bits than any replay: `CREATE DATABASE` logs maps without their content
/// (`RelationCopyStorageUsingBuffer`, bufmgr.c, 18.6).
pub fn cleared_bits_difference(
    record: &Record<'_>,
    key: PageKey,
    ours: &Page,
    theirs: &Page,
) -> Option<Difference> {
    let PageKey::Relation { rel, block } = key else {
        return None;
    };
    if rel.fork != ForkNumber::VisibilityMap || !may_clear_bits(record) {
        return None;
    }
    let is_on_page =
        |heap: &&BlockRef<'_>| !is_of_map(heap) && heap.block / HEAP_BLOCKS_PER_MAP_PAGE == block;
    record.blocks.iter().filter(is_on_page).find_map(|heap| {
        let offset = MAP.start + (heap.block % HEAP_BLOCKS_PER_MAP_PAGE) as usize / 4;
        let (ours, theirs) = (ours[offset], theirs[offset]);
        let bits = 0b11 << (heap.block % 4 * 2);
        (ours & !theirs & bits != 0).then_some(Difference::Byte { offset, ours, theirs })
    })
}

fn clear_bits(servers: &Servers) {
    servers.script(&workload::LONG_MAP);
    workload::clear_map_bits(servers, "first");
    if let Some(programs) = std::env::var_os(EARLIER_RELEASE) {
        let mut earlier = servers.primary.clone();
        earlier.binaries.postgres = programs.into();
        servers.stop();
        earlier.start().expect("start the earlier release");
        println!(
            "{}",
            pg_quorum_tests::sql::value(&mut servers.connect(), "SELECT version()")
        );
        workload::clear_map_bits(servers, "second");
        servers.psql("DELETE FROM first WHERE id > 1900");
        servers.stop();
        servers.primary.start().expect("start the primary");
        servers.psql("DELETE FROM second WHERE id > 1900");
    }
    servers.stop();
}

mod needs_postgres_17 {
    use super::*;

    /// A log has both forms after a minor upgrade. Apart from the references, their records are the same. So removing the
    /// references from every other record must leave the same bits.
    #[test]
    fn both_forms_of_clearing_the_map_replay_in_one_log() {
        assert!(
            Binaries::locate().major >= PgMajor::V17,
            "PostgreSQL 15 and 16 write only one form"
        );
        let run = Run::new("redo-map-forms", &[], &workload::settings(), clear_bits);
        assert_eq!(run.replay.mismatches, []);
        assert_eq!(run.compare(&run.replay).mismatches, []);
        let mut has_two_map_pages = false;
        let mut removed = BTreeSet::new();
        for mut is_implied in [false, true] {
            let mixed = Replay::run_edited(Volume::load(run.servers.base()), &run.log, None, |record| {
                if may_clear_bits(record) && record.blocks.iter().any(is_of_map) {
                    has_two_map_pages |= record.block(2).and(record.block(3)).is_some();
                    is_implied = !is_implied;
                    while is_implied && record.blocks.last().is_some_and(is_of_map) {
                        removed.extend(record.blocks.pop().map(|block| (record.kind_name(), block.id)));
                    }
                }
            });
            assert_eq!(mixed.mismatches, []);
            for (fork, theirs) in run
                .standby
                .forks
                .iter()
                .filter(|(fork, _)| fork.fork == ForkNumber::VisibilityMap)
            {
                let ours = mixed.volume.forks[fork].iter().map(|page| &page[MAP]);
                assert!(ours.eq(theirs.iter().map(|page| &page[MAP])), "{fork}");
            }
        }
        assert!(has_two_map_pages, "no update changed two pages of the map");
        assert!(removed.is_superset(&REFERENCES.into()), "{removed:?}");
    }
}
