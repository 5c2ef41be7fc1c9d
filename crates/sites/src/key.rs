//! Keys: what a transaction has locked, in a form that is the same at all sites.
//!
//! Two transactions conflict if they have a key of the same name, and at least one has it exclusively. Names are hashes, so a
//! collision can only refuse a transaction that could have committed.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The hash of something that can be locked, such as a value in a unique index.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyName(u64);

impl KeyName {
    /// Returns the name of a part of what this one names.
    #[must_use]
    pub fn and(self, part: &[u8]) -> KeyName {
        KeyName(xxh3_64_with_seed(part, self.0))
    }

    pub fn hash(self) -> u64 {
        self.0
    }

    pub fn shared(self) -> Key {
        Key(self.0 & !1)
    }

    pub fn exclusive(self) -> Key {
        Key(self.0 | 1)
    }
}

/// A name with a mode, which is the lowest bit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key(pub(crate) u64);

impl Key {
    pub fn is_exclusive(self) -> bool {
        self.0 & 1 == 1
    }

    pub fn conflicts_with(self, other: Key) -> bool {
        self.name() == other.name() && (self.is_exclusive() || other.is_exclusive())
    }

    pub(crate) fn name(self) -> u64 {
        self.0 >> 1
    }
}

/// PostgreSQL's row locks, with the numbers of `LockTupleMode` (lockoptions.h 15.18).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowLock {
    KeyShare = 0,
    Share = 1,
    NoKeyExclusive = 2,
    Exclusive = 3,
}

impl RowLock {
    pub const ALL: [RowLock; 4] = [
        RowLock::KeyShare,
        RowLock::Share,
        RowLock::NoKeyExclusive,
        RowLock::Exclusive,
    ];

    /// Returns the keys of this lock on the row whose primary key has this name: one for its content, and one for its existence.
    pub fn keys(self, row: KeyName) -> impl Iterator<Item = Key> {
        let existence = row.and(b"exists");
        let (content, existence) = match self {
            RowLock::KeyShare => (None, existence.shared()),
            RowLock::Share => (Some(row.shared()), existence.shared()),
            RowLock::NoKeyExclusive => (Some(row.exclusive()), existence.shared()),
            RowLock::Exclusive => (Some(row.exclusive()), existence.exclusive()),
        };
        content.into_iter().chain([existence])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_conflict_exactly_as_row_locks_do() {
        // "Conflicting Row-Level Locks" in PostgreSQL's manual.
        let expected = ["...x", "..xx", ".xxx", "xxxx"];
        let row = KeyName::default().and(b"row");
        for (one, line) in RowLock::ALL.into_iter().zip(expected) {
            for (other, mark) in RowLock::ALL.into_iter().zip(line.chars()) {
                let conflicts = |key| other.keys(row).any(|held| held.conflicts_with(key));
                assert_eq!(one.keys(row).any(conflicts), mark == 'x', "{one:?}, {other:?}");
            }
        }
    }

    #[test]
    fn the_parts_of_a_name_do_not_run_together() {
        let name = |one: &[u8], other: &[u8]| KeyName::default().and(one).and(other);
        assert_ne!(name(b"ab", b"c"), name(b"a", b"bc"));
    }
}
