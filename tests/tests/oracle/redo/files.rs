//! The final comparison: every page, unmasked, with the files of a stock standby that replayed the same WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pg_quorum_tests::fork::Fork;
use pg_quorum_tests::volume::Volume;
use storage_service::derived::set_page_checksum;
use types::{ForkNumber, PageKey, RelFork};
use wal::Page;

use crate::redo::replay::{Difference, Mismatch, Replay, first_difference, take_over_unread_bit};

/// `pd_checksum`.
pub const CHECKSUM: Range<usize> = 8..10;

/// A reason why a standby's file may legitimately differ from replayed pages. Any other difference is a mismatch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Rule {
    /// A page of transaction state that is in no file reads as zeros.
    StateBeyondItsFile,
}

impl Rule {
    pub fn text(self) -> &'static str {
        match self {
            Rule::StateBeyondItsFile => "a page of transaction state that is in no file is all zeros",
        }
    }
}

/// The result of the final comparison.
#[derive(Default, Debug)]
pub struct FinalComparison {
    pub relation_pages: u64,
    pub slru_pages: u64,
    /// Pages that differ legitimately, by reason.
    pub legal: BTreeMap<Rule, u64>,
    pub mismatches: Vec<Mismatch>,
}

/// Compares all pages of transaction state, and all forks except free space maps, which a standby fills by itself as it
/// replays (`XLogRecordPageWithFreeSpace`, freespace.c 15.18).
pub fn compare(replay: &Replay, standby: &Volume, has_checksums: bool) -> FinalComparison {
    let mut comparison = FinalComparison::default();
    let ours = &replay.volume;
    let forks: BTreeSet<RelFork> = ours.forks.keys().chain(standby.forks.keys()).copied().collect();
    for fork in forks {
        if fork.fork == ForkNumber::FreeSpaceMap {
            continue;
        }
        let blocks = |volume: &Volume| volume.forks.get(&fork).map_or(0, Fork::blocks) as u32;
        for block in 0..blocks(ours).max(blocks(standby)) {
            let key = PageKey::Relation { rel: fork, block };
            comparison.relation_pages += 1;
            match (ours.existing(key), standby.existing(key)) {
                (Some(ours), Some(theirs)) => {
                    comparison.relation_page(key, block, ours, theirs, has_checksums);
                }
                (Some(_), None) => comparison.note(key, Difference::OnlyOurs),
                (None, _) => comparison.note(key, Difference::OnlyTheirs),
            }
        }
    }
    let pages: BTreeSet<_> = ours.slru.keys().chain(standby.slru.keys()).copied().collect();
    for (kind, page) in pages {
        let key = PageKey::Slru { kind, page };
        comparison.slru_pages += 1;
        match first_difference(&ours.page(key), &standby.page(key)) {
            Some(difference) => comparison.note(key, difference),
            None if ours.existing(key).is_none() || standby.existing(key).is_none() => {
                comparison.excuse(Rule::StateBeyondItsFile);
            }
            None => {}
        }
    }
    comparison
}

impl FinalComparison {
    fn relation_page(&mut self, key: PageKey, block: u32, ours: &Page, theirs: &Page, has_checksums: bool) {
        let mut served: Page = *ours;
        take_over_unread_bit(&mut served, theirs);
        let mut content = served;
        if has_checksums {
            // The checksum in memory is old: PostgreSQL computes it when it writes a page, a node when it serves one.
            set_page_checksum(&mut served, block);
            content[CHECKSUM].copy_from_slice(&theirs[CHECKSUM]);
        }
        // Compares the other bytes first: if one differs, so does the checksum, which says less.
        if let Some(what) = first_difference(&content, theirs).or_else(|| first_difference(&served, theirs)) {
            self.note(key, what);
        }
    }

    fn excuse(&mut self, rule: Rule) {
        *self.legal.entry(rule).or_default() += 1;
    }

    fn note(&mut self, key: PageKey, what: Difference) {
        self.mismatches.push(Mismatch {
            record: None,
            key,
            what,
        });
    }
}
