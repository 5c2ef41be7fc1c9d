//! The last positions at which keys were used, in a fixed amount of memory.
//!
//! A key that has no room pushes out the oldest of its bucket. The bucket then answers for all keys that it does not list with the
//! highest position that it has forgotten. So an answer may be too high, but never too low.

use crate::key::Key;
use crate::message::Position;

const WAYS: usize = 4;

#[derive(Clone, Copy, Default, Debug)]
struct Use {
    name: u64,
    /// The last use in any mode. Zero if the place is free.
    any: Position,
    exclusive: Position,
}

#[derive(Clone, Copy, Default, Debug)]
struct Bucket {
    uses: [Use; WAYS],
    forgotten: Use,
}

/// All zeros is the empty table.
#[derive(Clone, Debug)]
pub(crate) struct RecentKeys<const BUCKETS: usize>([Bucket; BUCKETS]);

impl<const BUCKETS: usize> Default for RecentKeys<BUCKETS> {
    fn default() -> Self {
        RecentKeys([Bucket::default(); BUCKETS])
    }
}

impl Bucket {
    fn find(&self, key: Key) -> Option<usize> {
        let is_listed = |known: &Use| known.name == key.name() && known.any != Position::default();
        self.uses.iter().position(is_listed)
    }
}

impl<const BUCKETS: usize> RecentKeys<BUCKETS> {
    /// Returns a position that no use in a conflicting mode is above.
    pub fn last_conflict(&self, key: Key) -> Position {
        let bucket = &self.0[key.name() as usize % BUCKETS];
        let known = bucket.find(key).map_or(bucket.forgotten, |way| bucket.uses[way]);
        match key.is_exclusive() {
            true => known.any,
            false => known.exclusive,
        }
    }

    /// Positions must not fall from one call to the next.
    pub fn note(&mut self, key: Key, position: Position) {
        let bucket = &mut self.0[key.name() as usize % BUCKETS];
        let way = bucket.find(key).unwrap_or_else(|| {
            let way = (0..WAYS).min_by_key(|way| bucket.uses[*way].any).unwrap_or(0);
            let oldest = bucket.uses[way];
            bucket.uses[way] = Use {
                name: key.name(),
                ..bucket.forgotten
            };
            bucket.forgotten.any = bucket.forgotten.any.max(oldest.any);
            bucket.forgotten.exclusive = bucket.forgotten.exclusive.max(oldest.exclusive);
            way
        });
        bucket.uses[way].any = position;
        if key.is_exclusive() {
            bucket.uses[way].exclusive = position;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_conflict_is_forgotten_and_none_is_invented_while_there_is_room(
            uses in prop::collection::vec(0..40u64, 0..60),
        ) {
            let (mut small, mut large) = (RecentKeys::<2>::default(), RecentKeys::<8>::default());
            let uses = Vec::from_iter(uses.into_iter().map(Key).zip((1..).map(Position)));
            for (key, position) in &uses {
                small.note(*key, *position);
                large.note(*key, *position);
            }
            for key in (0..40).map(Key) {
                let last = uses.iter().rfind(|(used, _)| used.conflicts_with(key));
                let exact = last.map_or(Position(0), |(_, position)| *position);
                prop_assert!(small.last_conflict(key) >= exact);
                prop_assert_eq!(large.last_conflict(key), exact);
            }
        }
    }
}
