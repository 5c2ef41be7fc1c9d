//! Records that a node cannot index: how to find them before they are shipped, and what is known about one that is in
//! the log anyway.
//!
//! Nodes index the log in order, so all six would get stuck at such a record.

use types::{ForkNumber, Lsn, PageKey, PgMajor};

use crate::format::RECORD_HEADER_BYTES;
use crate::redo::visibility_map::map_page_of;
use crate::{CheckpointState, Effects, PageEffect, RawRecord, Record, RedoContext, Rmgr, WalError};

/// Decodes records as indexing does. Between records, it keeps only the allocated memory.
#[derive(Debug)]
pub struct RecordCheck {
    pg_major: PgMajor,
    effects: Effects,
}

impl RecordCheck {
    pub fn new(pg_major: PgMajor) -> RecordCheck {
        RecordCheck {
            pg_major,
            effects: Effects::default(),
        }
    }

    /// Checks whether a node of this version can index the record. Redo of its pages is not checked, because a page
    /// that the record does not fit is refused by itself. The record's checksum is not checked either.
    ///
    /// # Errors
    /// The error that indexing would return.
    pub fn check(&mut self, record: &RawRecord) -> Result<(), WalError> {
        self.check_effects(&Record::decode(record, self.pg_major)?)
    }

    /// Checks a decoded record. The result depends neither on the context nor on the state before the record.
    fn check_effects(&mut self, record: &Record<'_>) -> Result<(), WalError> {
        if !self.effects.read_pages_only(record)? {
            self.effects.read(record, &RedoContext::default())?;
            CheckpointState::default().track(record)?;
        }
        Ok(())
    }
}

/// The information that can be extracted from a record that [`RecordCheck`] refuses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RefusedRecord {
    /// The transaction that wrote it, 0 for none.
    pub xid: u32,
    /// The pages that it references, and the visibility map pages of heap pages. Redo of the record refuses all of
    /// them.
    pub pages: Vec<PageEffect>,
    /// Whether all of its block references could be read.
    pub names_all_pages: bool,
}

impl RefusedRecord {
    /// Extracts the information from a record's bytes, which are as in [`RawRecord`].
    pub fn read(start: Lsn, bytes: &[u8]) -> RefusedRecord {
        // Block references are the same in all versions.
        let mut record = Record::empty(PgMajor::ALL[0]);
        let names_all_pages = record.read_blocks(start, bytes).is_ok();
        let is_of_heap = bytes
            .get(RMGR_OFFSET)
            .and_then(|id| Rmgr::from_id(*id))
            .is_some_and(|rmgr| matches!(rmgr, Rmgr::Heap | Rmgr::Heap2));
        let mut pages: Vec<PageEffect> = Vec::new();
        let mut add = |key, extends| {
            if !pages.iter().any(|page| page.key == key) {
                pages.push(PageEffect {
                    key,
                    full: false,
                    extends,
                });
            }
        };
        for block in &record.blocks {
            add(block.key(), true);
        }
        for block in record.blocks.iter().filter(|_| is_of_heap) {
            if block.rel.fork == ForkNumber::Main {
                // The record may have cleared bits there. Bits that remained set would hide rows.
                let (rel, block) = map_page_of(block.rel.rel, block.block);
                add(PageKey::Relation { rel, block }, false);
            }
        }
        RefusedRecord {
            xid: xid(bytes),
            pages,
            names_all_pages,
        }
    }
}

/// Offset of `xl_rmid`.
const RMGR_OFFSET: usize = 17;
const _: () = assert!(RMGR_OFFSET < RECORD_HEADER_BYTES);

/// `xl_xid`.
fn xid(bytes: &[u8]) -> u32 {
    let word = bytes.get(4..8).and_then(|word| word.first_chunk());
    word.map_or(0, |word| u32::from_le_bytes(*word))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use types::{RelFileNode, RelFork};

    use super::*;
    use crate::raw_record::NewRecord;
    use crate::redo::test_records::hostile_records;
    use crate::{Parameters, WalLayout};

    const REL: RelFileNode = RelFileNode {
        spc: 1663,
        db: 5,
        rel: 16384,
    };

    /// Returns a record that references these blocks of a table.
    fn record(rmgr: Rmgr, info: u8, blocks: &[u32]) -> RawRecord {
        let mut body = Vec::new();
        for (id, block) in (0..).zip(blocks) {
            body.extend_from_slice(&[id, 0, 0, 0]);
            for word in [REL.spc, REL.db, REL.rel, *block] {
                body.extend_from_slice(&word.to_le_bytes());
            }
        }
        let new = NewRecord {
            start: Lsn(0x200_0028),
            prev: Lsn::INVALID,
            xid: 700,
            rmgr,
            info,
            body: &body,
        };
        new.encode(WalLayout {
            segment_bytes: 16 << 20,
        })
        .unwrap()
    }

    fn page(fork: ForkNumber, block: u32) -> PageKey {
        let rel = RelFork { rel: REL, fork };
        PageKey::Relation { rel, block }
    }

    #[test]
    fn records_that_would_stop_the_index_are_refused() {
        let mut check = RecordCheck::new(PgMajor::V15);
        let mut problem = |rmgr, info, blocks: &[u32]| {
            let checked = check.check(&record(rmgr, info, blocks));
            checked.map_err(|error| error.to_string())
        };
        assert_eq!(problem(Rmgr::Btree, 0, &[7, 8]), Ok(()));
        let refused = [
            (
                problem(Rmgr::Btree, 0xF0, &[7]),
                "Btree has no records of kind F0",
            ),
            (problem(Rmgr::Btree, 0, &[7, 8, 7]), "the same block twice"),
            (
                problem(Rmgr::Btree, 0, &[u32::MAX]),
                "a block number that no block has",
            ),
            (problem(Rmgr::Transaction, 0, &[]), "more bytes expected"),
        ];
        for (problem, expected) in refused {
            assert!(problem.unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn a_refused_heap_record_takes_the_visibility_map_of_its_pages_with_it() {
        let record = record(Rmgr::Heap, 0xF0, &[7, 8]);
        let refused = RefusedRecord::read(record.start, &record.bytes);
        let pages: Vec<_> = refused
            .pages
            .iter()
            .map(|page| (page.key, page.extends))
            .collect();
        let expected = [
            (page(ForkNumber::Main, 7), true),
            (page(ForkNumber::Main, 8), true),
            (page(ForkNumber::VisibilityMap, 0), false),
        ];
        assert_eq!(pages, expected);
        assert_eq!((refused.xid, refused.names_all_pages), (700, true));
        let torn = RefusedRecord::read(record.start, &record.bytes[..record.bytes.len() - 1]);
        assert_eq!(torn.pages[0].key, page(ForkNumber::Main, 7));
        assert!(!torn.names_all_pages);
    }

    fn any_record() -> impl Strategy<Value = Record<'static>> {
        let rmgr = prop::sample::select(Rmgr::ALL.to_vec());
        rmgr.prop_flat_map(|rmgr| hostile_records(rmgr, 2))
            .prop_map(|(record, _)| record)
    }

    proptest! {
        #[test]
        fn what_passes_the_check_is_indexed_whatever_came_before(record in any_record()) {
            let passes = RecordCheck::new(PgMajor::V15).check_effects(&record).is_ok();
            for track_commit_timestamp in [false, true] {
                let mut state = CheckpointState {
                    parameters: Parameters { track_commit_timestamp, ..Parameters::default() },
                    ..CheckpointState::default()
                };
                let context = RedoContext { track_commit_timestamp, hint_bits_logged: true };
                let is_indexed = crate::effects(&record, &context).is_ok() && state.track(&record).is_ok();
                prop_assert_eq!(passes, is_indexed);
            }
        }
    }
}
