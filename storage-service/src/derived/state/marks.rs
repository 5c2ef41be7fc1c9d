//! Marks: the running checkpoint state at some positions of the log.
//!
//! This state changes with every record. It is kept only at marks, which are a bounded number of record ends. Anywhere
//! else, it is computed by advancing the state of the previous mark over the records in between. Derived state is
//! persisted only at marks.

use std::collections::VecDeque;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};
use types::{Lsn, PgMajor};
use wal::{CheckpointState, Record, RedoContext, RefusedRecord};

use crate::derived::record_log::StoredRecord;

/// The state after a record.
#[derive(Clone, PartialEq, Debug)]
pub struct Mark {
    /// End of the record.
    pub lsn: Lsn,
    /// Start of the record, which is the back link of the next one.
    pub last_record_start: Lsn,
    pub checkpoint: CheckpointState,
}

impl Mark {
    /// Advances the mark past the next record. That record is already indexed, so if it is refused now, it was skipped
    /// then.
    pub fn pass(&mut self, stored: StoredRecord<'_>, pg_major: PgMajor) {
        let mut checkpoint = self.checkpoint;
        let passed = Record::parse(stored.start, stored.end, stored.bytes, pg_major)
            .and_then(|record| checkpoint.track(&record));
        match passed {
            Ok(()) => self.checkpoint = checkpoint,
            Err(_) => {
                let refused = RefusedRecord::read(stored.start, stored.bytes);
                self.checkpoint.advance_past_xid(refused.xid);
            }
        }
        self.lsn = stored.end;
        self.last_record_start = stored.start;
    }

    /// ```text
    /// lsn LE u64 | last_record_start LE u64 | CheckpointState::to_bytes
    /// ```
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&self.lsn.0.to_le_bytes());
        bytes.extend_from_slice(&self.last_record_start.0.to_le_bytes());
        bytes.extend_from_slice(&self.checkpoint.to_bytes());
        bytes.into()
    }

    /// The inverse of [`Mark::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Mark> {
        let long = |at: usize| Some(Lsn(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?)));
        Some(Mark {
            lsn: long(0)?,
            last_record_start: long(8)?,
            checkpoint: CheckpointState::from_bytes(bytes.get(16..)?).ok()?,
        })
    }
}

/// Marks in LSN order. The first one is that of the persisted state.
pub struct Marks {
    marks: VecDeque<Mark>,
}

/// The number of marks above which every second one is dropped.
const MAX_MARKS: usize = 1024;

impl Marks {
    pub fn new(applied: Mark) -> Marks {
        Marks {
            marks: VecDeque::from([applied]),
        }
    }

    /// Returns the mark of the persisted state.
    pub fn applied(&self) -> &Mark {
        &self.marks[0]
    }

    pub fn last(&self) -> &Mark {
        &self.marks[self.marks.len() - 1]
    }

    /// Adds a mark. If there are too many, every second one is dropped, but never the one at `needed`.
    pub fn push(&mut self, mark: Mark, needed: Option<Lsn>) {
        assert!(mark.lsn > self.last().lsn, "marks rise");
        if self.marks.len() >= MAX_MARKS {
            let last = self.marks.len() - 1;
            let mut index = 0;
            self.marks.retain(|mark| {
                let keeps = index == 0 || index == last || index % 2 == 0 || Some(mark.lsn) == needed;
                index += 1;
                keeps
            });
        }
        self.marks.push_back(mark);
    }

    /// Returns the last mark at or below `at`, or `None` if `at` is below the persisted state.
    pub fn at_or_below(&self, at: Lsn) -> Option<&Mark> {
        let after = self.marks.partition_point(|mark| mark.lsn <= at);
        after.checked_sub(1).map(|index| &self.marks[index])
    }

    /// Forgets marks below the one at `applied`.
    pub fn forget_below(&mut self, applied: Lsn) {
        while self.marks.len() > 1 && self.marks[0].lsn < applied {
            self.marks.pop_front();
        }
    }

    /// Forgets marks above `to`.
    pub fn cut(&mut self, to: Lsn) {
        while self.marks.len() > 1 && self.last().lsn > to {
            self.marks.pop_back();
        }
    }
}

/// The context that redo needs in addition to a record, by the record's start.
#[derive(Clone, Debug)]
pub struct Contexts {
    /// Each context with the LSN (inclusive) from which it applies. There is always at least one, and rarely more.
    from: SmallVec<[(Lsn, RedoContext); 1]>,
}

impl Contexts {
    pub fn new(from: Lsn, context: RedoContext) -> Contexts {
        Contexts {
            from: smallvec![(from, context)],
        }
    }

    /// Sets the context of records that start at or after `end`.
    pub fn push(&mut self, end: Lsn, context: RedoContext) {
        self.from.push((end, context));
    }

    /// Returns the context of a record that starts at `start`.
    pub fn at(&self, start: Lsn) -> RedoContext {
        let after = self.from.partition_point(|(from, _)| *from <= start);
        self.from[after.saturating_sub(1)].1
    }

    /// Forgets contexts that only records below `applied` need.
    pub fn forget_below(&mut self, applied: Lsn) {
        let after = self.from.partition_point(|(from, _)| *from <= applied);
        self.from.drain(..after.saturating_sub(1));
    }

    /// Forgets changes above `to`.
    pub fn cut(&mut self, to: Lsn) {
        let keep = self.from.partition_point(|(from, _)| *from <= to).max(1);
        self.from.truncate(keep);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A round of coalescing goes up to a mark and takes seconds. Marks that were thinned out in the meantime once
    /// included this one, so that the round had no mark to end at.
    #[test]
    fn thinning_out_leaves_the_mark_that_a_round_goes_to() {
        let mark = |lsn: u64| Mark {
            lsn: Lsn(lsn),
            last_record_start: Lsn(lsn - 1),
            checkpoint: CheckpointState::default(),
        };
        let mut marks = Marks::new(mark(8));
        for lsn in 2..400 {
            marks.push(mark(lsn * 8), None);
        }
        let target = Lsn(333 * 8);
        for lsn in 400..9000 {
            marks.push(mark(lsn * 8), Some(target));
        }
        assert!(marks.marks.len() <= MAX_MARKS + 1);
        assert_eq!(marks.at_or_below(target).map(|mark| mark.lsn), Some(target));
        marks.forget_below(target);
        assert_eq!(marks.applied().lsn, target);
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let whole = Mark {
                lsn: Lsn(8),
                last_record_start: Lsn(0),
                checkpoint: CheckpointState::default(),
            }
            .to_bytes();
            let _ = Mark::from_bytes(&bytes);
            bytes.resize(whole.len(), 1);
            bytes[16] = whole[16]; // the format's version
            let mark = Mark::from_bytes(&bytes).expect("every value of a number is one");
            prop_assert_eq!(Mark::from_bytes(&mark.to_bytes()), Some(mark));
        }
    }
}
