//! Epochs, which are the writer's generations, and the history that they leave in a log.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Lsn;

/// One generation of the volume's writer: a number, and the writer that took it.
///
/// Two writers can never own the same epoch, because each attempt to take a volume generates a new UUID. Epochs are
/// ordered by number first. A writer that renews its epoch keeps its UUID and takes a number that it has never
/// requested before. The default (number 0, nil) is below every real epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch {
    pub number: u64,
    pub writer: Uuid,
}

impl Epoch {
    /// Below every epoch that a writer can take.
    pub const NONE: Epoch = Epoch {
        number: 0,
        writer: Uuid::nil(),
    };

    /// Whether this is an epoch that a writer took.
    pub fn is_some(self) -> bool {
        self.number != 0
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number)
    }
}

impl fmt::Debug for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.number, &self.writer.simple().to_string()[..8])
    }
}

/// The log's bytes from `start_lsn` (inclusive) to the next entry's start belong to `epoch`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub epoch: Epoch,
    pub start_lsn: Lsn,
}

/// The epochs that wrote each part of the log. Epochs strictly increase, and their starts never decrease.
///
/// ```text
///   base            S2                 S3
///    |--- epoch 1 ---|---- epoch 2 -----|---- epoch 3 ---->
/// ```
///
/// Every epoch's start is kept, even if the epoch wrote nothing (two starts are then equal). The part of an older epoch
/// after the next entry's start was cut and is not in the log.
///
/// The oldest entries are dropped when no member has their log. So two histories of a volume may begin at different epochs.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct History {
    entries: Vec<HistoryEntry>,
}

/// The part of a history after an entry that it shares with another history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryRest {
    /// The last epoch that both histories have, or [`Epoch::NONE`] if `entries` is the whole history.
    pub after: Epoch,
    pub entries: Vec<HistoryEntry>,
}

/// The error for entries that do not form a history.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("history entry {index} ({entry:?}) does not follow the one before it ({previous:?})")]
pub struct HistoryError {
    pub index: usize,
    pub entry: HistoryEntry,
    pub previous: HistoryEntry,
}

impl History {
    /// Returns a history after checking the order of its entries.
    ///
    /// # Errors
    /// An epoch does not increase, or a start decreases.
    pub fn new(entries: Vec<HistoryEntry>) -> Result<History, HistoryError> {
        for (index, pair) in entries.windows(2).enumerate() {
            if pair[1].epoch <= pair[0].epoch || pair[1].start_lsn < pair[0].start_lsn {
                return Err(HistoryError {
                    index: index + 1,
                    entry: pair[1],
                    previous: pair[0],
                });
            }
        }
        Ok(History { entries })
    }

    pub fn entries(&self) -> &[HistoryEntry] {
        &self.entries
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn last(&self) -> Option<HistoryEntry> {
        self.entries.last().copied()
    }

    /// Returns the epoch that wrote the byte at `lsn`, or `None` below the first entry.
    pub fn epoch_at(&self, lsn: Lsn) -> Option<Epoch> {
        let after = self.entries.partition_point(|entry| entry.start_lsn <= lsn);
        after.checked_sub(1).map(|index| self.entries[index].epoch)
    }

    /// Returns the exclusive end of `epoch`'s part: the next entry's start, or [`Lsn::MAX`] for the last entry. `None`
    /// if the epoch is not in this history.
    pub fn end_of(&self, epoch: Epoch) -> Option<Lsn> {
        let index = self.index_of(epoch)?;
        Some(
            self.entries
                .get(index + 1)
                .map_or(Lsn::MAX, |next| next.start_lsn),
        )
    }

    /// Returns the position of an epoch among the entries.
    pub fn index_of(&self, epoch: Epoch) -> Option<usize> {
        self.entries
            .binary_search_by_key(&epoch, |entry| entry.epoch)
            .ok()
    }

    /// Returns the last entry that both histories have. Their logs are the same before it.
    pub fn last_common(&self, other: &History) -> Option<HistoryEntry> {
        let is_shared = |entry: &HistoryEntry| {
            other
                .index_of(entry.epoch)
                .is_some_and(|index| other.entries[index] == *entry)
        };
        self.entries.iter().copied().rfind(is_shared)
    }

    /// Returns how many leading entries both histories share.
    pub fn common_entries(&self, other: &History) -> usize {
        self.entries
            .iter()
            .zip(&other.entries)
            .take_while(|(ours, theirs)| ours == theirs)
            .count()
    }

    /// Returns the exclusive end of the part that two logs with these histories have in common, if both reached that
    /// far. It is the smaller of the two starts that follow the shared entries.
    pub fn common_end(&self, other: &History) -> Lsn {
        self.last_common(other)
            .and_then(|shared| self.end_of(shared.epoch).min(other.end_of(shared.epoch)))
            .unwrap_or(Lsn::INVALID)
    }

    /// Returns the first `count` entries.
    #[must_use]
    pub fn prefix(&self, count: usize) -> History {
        History {
            entries: self.entries[..count].to_vec(),
        }
    }

    /// Returns epochs that let a peer determine which part of its history is missing here: the last one, then others at
    /// growing distances. There are only a few, however long the history is.
    pub fn landmarks(&self) -> Vec<Epoch> {
        let distances = std::iter::successors(Some(1_usize), |distance| distance.checked_mul(2));
        distances
            .map_while(|distance| self.entries.len().checked_sub(distance))
            .map(|index| self.entries[index].epoch)
            .collect()
    }

    /// Returns the part of this history after the first of `landmarks` that it contains. An epoch has only one Start,
    /// which determines everything before it, so two histories that share an epoch are the same up to there.
    pub fn rest_after(&self, landmarks: &[Epoch]) -> HistoryRest {
        let common = landmarks.iter().find_map(|epoch| self.index_of(*epoch));
        HistoryRest {
            after: common.map_or(Epoch::NONE, |index| self.entries[index].epoch),
            entries: self.entries[common.map_or(0, |index| index + 1)..].to_vec(),
        }
    }

    /// Returns a peer's whole history, given its part after an entry that this history shares. `None` if the two do not
    /// fit together.
    pub fn completed_by(&self, rest: &HistoryRest) -> Option<History> {
        let common = match rest.after.is_some() {
            true => self.index_of(rest.after)? + 1,
            false => 0,
        };
        History::new([&self.entries[..common], &rest.entries].concat()).ok()
    }

    /// Appends an entry.
    ///
    /// # Errors
    /// As for [`History::new`].
    pub fn push(&mut self, entry: HistoryEntry) -> Result<(), HistoryError> {
        if let Some(previous) = self.last()
            && (entry.epoch <= previous.epoch || entry.start_lsn < previous.start_lsn)
        {
            return Err(HistoryError {
                index: self.entries.len(),
                entry,
                previous,
            });
        }
        self.entries.push(entry);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epoch(number: u64) -> Epoch {
        Epoch {
            number,
            writer: Uuid::from_u128(u128::from(number)),
        }
    }

    fn history(entries: &[(u64, u64)]) -> History {
        let entry = |&(number, start)| HistoryEntry {
            epoch: epoch(number),
            start_lsn: Lsn(start),
        };
        History::new(entries.iter().map(entry).collect()).unwrap()
    }

    #[test]
    fn epoch_at_takes_the_later_of_two_equal_starts() {
        let history = history(&[(1, 100), (2, 200), (3, 200)]);
        assert_eq!(history.epoch_at(Lsn(99)), None);
        assert_eq!(history.epoch_at(Lsn(199)), Some(epoch(1)));
        assert_eq!(history.epoch_at(Lsn(200)), Some(epoch(3)));
    }

    #[test]
    fn logs_agree_up_to_the_first_start_that_differs() {
        let ours = history(&[(1, 0), (2, 50)]);
        assert_eq!(ours.common_end(&history(&[(1, 0), (3, 80)])), Lsn(50));
        assert_eq!(ours.common_end(&history(&[(1, 0), (2, 50), (4, 90)])), Lsn(90));
        assert_eq!(ours.common_end(&ours), Lsn::MAX);
        assert_eq!(ours.common_end(&history(&[(2, 50), (4, 90)])), Lsn(90));
        assert_eq!(ours.common_end(&history(&[(7, 0)])), Lsn::INVALID);
    }

    #[test]
    fn a_history_is_completed_from_the_part_that_is_missing() {
        let long = |epochs: std::ops::Range<u64>| -> Vec<(u64, u64)> {
            epochs.map(|number| (number, number * 10)).collect()
        };
        let ours = history(&long(1..1000));
        let landmarks = ours.landmarks();
        assert_eq!(landmarks.len(), 10);
        let cut = [long(1..990), vec![(2000, 9900)]].concat();
        for (theirs, most_entries) in [
            (ours.clone(), 0),
            (history(&long(1..1005)), 5),
            (history(&long(1..990)), 8),
            (history(&cut), 9),
            (history(&long(1..300)), 299),
            (history(&[(5000, 7)]), 1),
            (History::default(), 0),
        ] {
            let rest = theirs.rest_after(&landmarks);
            assert!(
                rest.entries.len() <= most_entries,
                "{} entries",
                rest.entries.len()
            );
            assert_eq!(ours.completed_by(&rest), Some(theirs.clone()));
            // A peer without a history receives all of it.
            let whole = theirs.rest_after(&History::default().landmarks());
            assert_eq!(History::default().completed_by(&whole), Some(theirs));
        }
    }

    #[test]
    fn a_rest_that_follows_nothing_here_makes_no_history() {
        let ours = history(&[(1, 0), (2, 50)]);
        let rest = |after, start| HistoryRest {
            after: epoch(after),
            entries: history(&[(4, start)]).entries,
        };
        assert_eq!(
            ours.completed_by(&rest(2, 60)),
            Some(history(&[(1, 0), (2, 50), (4, 60)]))
        );
        assert_eq!(ours.completed_by(&rest(3, 60)), None);
        assert_eq!(ours.completed_by(&rest(2, 40)), None);
    }

    #[test]
    fn a_history_never_falls() {
        let entry = |number, start| HistoryEntry {
            epoch: epoch(number),
            start_lsn: Lsn(start),
        };
        assert!(History::new(vec![entry(2, 0), entry(1, 10)]).is_err());
        assert!(History::new(vec![entry(1, 10), entry(2, 0)]).is_err());
    }
}
