//! The in-memory state, which covers the log beyond the persisted state, and lookups in both.
//!
//! ```text
//!            applied                indexed        SCL
//!  -- store ----|-- index, overlay ----|-- not read yet --|
//! ```

pub mod index;
pub mod marks;
pub mod meta_key;
pub mod overlay;
pub mod past_round;
pub mod pins;
pub mod record_changes;
pub mod redo_threads;
pub mod replicas;
pub mod resets;
pub mod slru_range;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use types::{ClusterFacts, Lsn, PageKey, RelFork};

use self::index::{IndexEntry, PageIndex, Pending, Portion};
use self::marks::{Contexts, Mark, Marks};
use self::meta_key::{MetaKey, MetaRange, MetaValue};
use self::overlay::Overlay;
use self::past_round::PastRound;
use self::pins::Pins;
use self::replicas::ReplicaPositions;
use self::resets::Resets;
use crate::derived::error::DerivedError;
use crate::derived::store::{Space, StoreView};

/// The part of the derived state that is in memory.
pub struct State {
    /// End of the last record whose effects are persisted.
    pub applied: Lsn,
    /// End of the last record that is in the index.
    pub indexed: Lsn,
    pub index: PageIndex,
    pub overlay: Overlay,
    pub resets: Resets,
    pub marks: Marks,
    pub contexts: Contexts,
    /// Number of cuts so far. Anything that was read from the log before the last one is void.
    pub cuts: u64,
    /// Positions at which reads continue for a while. The persisted state moves past them.
    pub pins: Pins,
    /// Positions from which on replicas read. The persisted state waits for them while there is enough memory.
    pub replicas: ReplicaPositions,
    /// The rounds that are kept for replicas below `applied`, oldest first.
    pub past: VecDeque<Arc<PastRound>>,
    /// The end of the last round that was not kept. Earlier rounds are useless, because it has deleted images that they need.
    past_barrier: Lsn,
    /// Target of the current round of coalescing.
    pub round_target: Option<Lsn>,
}

/// Everything needed to build some pages as of an LSN, except their base images.
#[derive(Debug)]
pub struct Plan {
    pub at: Lsn,
    pub pages: Vec<PlannedPage>,
    /// In LSN order.
    pub records: Vec<PlannedRecord>,
    pub contexts: Contexts,
    /// Set if `at` is below the persisted state and not pinned. Only pages that have not changed since can then be
    /// read.
    pub unchanged_until: Option<Lsn>,
}

/// A page of a [`Plan`].
#[derive(Clone, Copy, Debug)]
pub struct PlannedPage {
    pub key: PageKey,
    /// Versions and records below this LSN do not count.
    pub hidden_below: Lsn,
}

/// One record's change of one page.
#[derive(Clone, Copy, Debug)]
pub struct PlannedRecord {
    /// Index in [`Plan::pages`].
    pub page: u32,
    pub entry: IndexEntry,
}

impl State {
    /// Returns the state right after the persisted position.
    pub fn new(applied: Mark, facts: &ClusterFacts, resets: Resets) -> State {
        State {
            applied: applied.lsn,
            indexed: applied.lsn,
            index: PageIndex::default(),
            overlay: Overlay::default(),
            resets,
            contexts: Contexts::new(applied.lsn, applied.checkpoint.redo_context(facts)),
            marks: Marks::new(applied),
            cuts: 0,
            pins: Pins::default(),
            replicas: ReplicaPositions::default(),
            past: VecDeque::new(),
            past_barrier: Lsn::INVALID,
            round_target: None,
        }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.index.bytes() + self.overlay.bytes() + self.resets.bytes()
    }

    /// Returns the lowest position that can be pinned for reads, apart from those that are pinned already.
    pub fn floor(&self) -> Lsn {
        self.round_target.unwrap_or(self.applied)
    }

    /// Returns the position from which on all pages can be read at every position.
    pub fn oldest_pages(&self) -> Lsn {
        self.past
            .front()
            .map_or(self.applied, |round| round.from.max(self.past_barrier))
    }

    /// Whether everything can be read at `at`, which must not be above `indexed`.
    pub fn is_kept(&self, at: Lsn) -> bool {
        at >= self.applied || self.pins.is_held(at)
    }

    /// Returns the last mark at or below `at`, or `None` if `at` is not kept.
    pub fn mark_at_or_below(&self, at: Lsn) -> Option<&Mark> {
        self.pins.mark(at).or_else(|| self.marks.at_or_below(at))
    }

    /// Returns the plan for building pages as of `at`, which must not be above `indexed`.
    pub fn plan(&self, keys: &[PageKey], at: Lsn) -> Plan {
        assert!(
            at <= self.indexed,
            "a page is requested above the indexed position"
        );
        let mut plan = self.plan_pages(keys, at, self.is_kept(at));
        for (number, page) in (0..).zip(&plan.pages) {
            let records = self.index.records(&page.key, page.hidden_below..=at);
            let planned = |entry| PlannedRecord { page: number, entry };
            plan.records.extend(records.into_iter().map(planned));
        }
        // The records consist of sorted runs, which a stable sort merges.
        plan.records.sort_by_key(|record| record.entry.end);
        plan
    }

    /// If `at` is in a past round, returns that round, and a plan to which its records must be added.
    pub fn plan_in_past(&self, keys: &[PageKey], at: Lsn) -> Option<(Plan, Arc<PastRound>)> {
        if self.is_kept(at) || at < self.oldest_pages() {
            return None;
        }
        let round = &self.past[self.past.partition_point(|round| round.to <= at)];
        assert!(round.from <= at, "the past rounds have a gap at {at}");
        let plan = Plan {
            contexts: round.contexts.clone(),
            ..self.plan_pages(keys, at, true)
        };
        Some((plan, Arc::clone(round)))
    }

    /// Returns the plan for building a portion of a round up to `target`. None of its records may have been forgotten
    /// yet.
    pub fn plan_portion(&self, pending: &Pending, portion: &Portion, target: Lsn) -> Plan {
        let mut plan = self.plan_pages(&portion.keys, target, self.is_kept(target));
        let records = self.index.portion_records(pending, portion);
        let planned = records.map(|(page, entry)| PlannedRecord { page, entry });
        plan.records.extend(
            planned.filter(|record| record.entry.end >= plan.pages[record.page as usize].hidden_below),
        );
        plan
    }

    fn plan_pages(&self, keys: &[PageKey], at: Lsn, is_kept: bool) -> Plan {
        let seen_at = if is_kept { at } else { self.applied };
        let page = |key: &PageKey| PlannedPage {
            key: *key,
            hidden_below: self.resets.hidden_page(key, seen_at),
        };
        Plan {
            at,
            pages: keys.iter().map(page).collect(),
            records: Vec::new(),
            contexts: self.contexts.clone(),
            unchanged_until: (!is_kept).then_some(self.applied),
        }
    }

    /// Returns a metadata value as of `at`, which must be kept and not above `indexed`.
    ///
    /// # Errors
    /// The store fails.
    pub fn meta(&self, view: &dyn StoreView, key: &MetaKey, at: Lsn) -> Result<MetaValue, DerivedError> {
        Ok(self
            .meta_version(view, &key.to_bytes(), at)?
            .and_then(|(_, value)| value))
    }

    fn meta_version(
        &self,
        view: &dyn StoreView,
        key: &[u8],
        at: Lsn,
    ) -> Result<Option<(Lsn, MetaValue)>, DerivedError> {
        assert!(
            self.is_kept(at) && at <= self.indexed,
            "metadata is requested outside the known range"
        );
        if let Some(version) = self.overlay.newest(key, at) {
            return Ok(Some(version));
        }
        let Some((lsn, value)) = view.newest(Space::Meta, key, self.applied.min(at))? else {
            return Ok(None);
        };
        Ok(Some((lsn, decode(&value)?)))
    }

    /// Returns the number of blocks of a fork as of `at`, or `None` if the fork does not exist. The same conditions
    /// apply to `at` as for [`State::meta`].
    ///
    /// # Errors
    /// The store fails.
    pub fn size(&self, view: &dyn StoreView, fork: RelFork, at: Lsn) -> Result<Option<u32>, DerivedError> {
        let version = self.meta_version(view, &MetaKey::Size(fork).to_bytes(), at)?;
        match version {
            Some((lsn, Some(value))) if lsn >= self.resets.hidden_size(fork, at) => {
                Ok(Some(decode_size(&value)?))
            }
            _ => Ok(None),
        }
    }

    /// Returns the overlay's part of a range as of `at`: the newest versions by stored key.
    pub fn overlay_range(&self, range: &MetaRange, at: Lsn) -> BTreeMap<Vec<u8>, (Lsn, MetaValue)> {
        self.overlay
            .newest_in(range, at)
            .map(|(key, lsn, value)| (key.clone(), (lsn, value)))
            .collect()
    }

    /// Forgets what is persisted up to the mark at `target`. Without `saved`, replicas below it lose their positions.
    pub fn end_round(&mut self, target: Lsn, saved: Option<PastRound>) {
        match saved {
            Some(round) => self.past.push_back(Arc::new(round)),
            None => self.past_barrier = target,
        }
        self.applied = target;
        self.round_target = None;
        self.index.forget_through(target);
        self.overlay.forget_through(target);
        self.marks.forget_below(target);
        self.contexts.forget_below(target);
        self.check();
    }

    /// Goes back to the last mark at or below `to`. Anything above this mark must be read from the log again.
    pub fn cut(&mut self, to: Lsn) {
        assert!(
            to >= self.applied,
            "a cut to {to} would undo persisted state at {}",
            self.applied
        );
        self.cuts += 1;
        self.pins.cut(to);
        if to >= self.indexed {
            return;
        }
        self.marks.cut(to);
        let back_to = self.marks.last().lsn;
        self.indexed = back_to;
        self.index.cut(back_to);
        self.overlay.cut(back_to);
        self.resets.cut(back_to);
        self.contexts.cut(back_to);
        self.check();
    }

    /// Checks the invariant that the persisted state is never ahead of what is indexed, and that the marks begin at the
    /// one and do not go beyond the other.
    fn check(&self) {
        assert!(self.applied <= self.indexed, "applied is ahead of indexed");
        assert_eq!(
            self.marks.applied().lsn,
            self.applied,
            "the first mark is the applied one"
        );
        assert!(
            self.marks.last().lsn <= self.indexed,
            "a mark is ahead of indexed"
        );
    }
}

/// Parses a stored metadata value.
pub fn decode(value: &Bytes) -> Result<MetaValue, DerivedError> {
    meta_key::decode_value(value).ok_or_else(|| DerivedError::Damaged("a metadata value".to_owned()))
}

/// Parses the value of a [`MetaKey::Size`].
pub fn decode_size(value: &Bytes) -> Result<u32, DerivedError> {
    match value[..].try_into() {
        Ok(bytes) => Ok(u32::from_le_bytes(bytes)),
        Err(_) => Err(DerivedError::Damaged(format!("a size of {} bytes", value.len()))),
    }
}

/// The inverse of [`decode_size`].
pub fn encode_size(blocks: u32) -> Bytes {
    Bytes::copy_from_slice(&blocks.to_le_bytes())
}
