//! Checks a recorded history for snapshot isolation. It needs only what clients saw, so it also suits real servers.
//!
//! Transactions read whole lists and append values that are unique in their list. The longest read of a list then shows the order
//! of its writers. Each transaction has two events, its snapshot and its commit, and the reads order these:
//!
//! ```text
//!   B reads A's value, or appends after it      A commits       before   B's snapshot
//!   A's read lacks B's value                    A's snapshot    before   B commits
//!   A was acknowledged before B began           A commits       before   B's snapshot   (optional)
//! ```
//!
//! The history is valid if one order of all events satisfies this. End it with a read of every list that has `began` set: the order
//! of values that nobody has read is not checked, and neither is their loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Append { list: u64, value: u64 },
    Read { list: u64, values: Vec<u64> },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The time is when the client received the acknowledgement.
    Committed(Duration),
    /// Its reads are still checked.
    Aborted,
    /// It counts as committed if another transaction has read one of its values.
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    pub operations: Vec<Operation>,
    pub outcome: Outcome,
    /// If set, it must see all commits that were acknowledged before this time. All clients must use one clock.
    pub began: Option<Duration>,
}

/// Transactions are named by their index in the history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Anomaly {
    /// Two reads in one transaction differ by more than its own appends, or lack those.
    UnstableRead {
        reader: usize,
        list: u64,
    },
    /// The value was never appended, appears twice, or is not in its writer's order.
    MisplacedValue {
        list: u64,
        value: u64,
    },
    AbortedRead {
        reader: usize,
        writer: usize,
    },
    /// Neither transaction's version of the list is a prefix of the other's, as after a lost update.
    DivergedList {
        list: u64,
        transactions: [usize; 2],
    },
    /// No order of snapshots and commits explains these transactions, as with read skew or a long fork.
    Cycle(Vec<usize>),
    /// The same, but only because of real time: a snapshot lacks an acknowledged commit.
    StaleRead(Vec<usize>),
}

/// One transaction's use of one list.
#[derive(Default)]
struct Access<'a> {
    /// What it has read, without its own values.
    snapshot: Option<&'a [u64]>,
    appended: Vec<u64>,
}

/// The accesses to one list, by transaction.
type Accesses<'a> = BTreeMap<usize, Access<'a>>;

/// Checks a history, whose transactions may be in any order.
///
/// # Errors
/// The first anomaly found.
///
/// # Panics
/// If the history appends a value to a list twice.
pub fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let lists = accesses_by_list(history)?;
    let committed = find_committed(history, &lists)?;
    let mut order = Order::new(history.len());
    for (list, accesses) in &lists {
        let values = longest_version(*list, accesses, &committed)?;
        order.add_list(accesses, &writers_of(*list, &values, accesses)?, &committed);
    }
    if let Some(cycle) = order.find_cycle() {
        return Err(Anomaly::Cycle(cycle));
    }
    order.add_real_time(history);
    order.find_cycle().map(Anomaly::StaleRead).map_or(Ok(()), Err)
}

fn accesses_by_list(history: &[Transaction]) -> Result<BTreeMap<u64, Accesses<'_>>, Anomaly> {
    let mut lists = BTreeMap::<u64, Accesses<'_>>::new();
    for (index, transaction) in history.iter().enumerate() {
        for operation in &transaction.operations {
            let (Operation::Append { list, .. } | Operation::Read { list, .. }) = *operation;
            let access = lists.entry(list).or_default().entry(index).or_default();
            match operation {
                Operation::Append { value, .. } => access.appended.push(*value),
                Operation::Read { values, .. } => {
                    let snapshot = values.strip_suffix(&access.appended[..]);
                    if snapshot.is_none() || access.snapshot.is_some_and(|first| Some(first) != snapshot) {
                        return Err(Anomaly::UnstableRead { reader: index, list });
                    }
                    access.snapshot = snapshot;
                }
            }
        }
    }
    Ok(lists)
}

/// Returns the transactions that were acknowledged, or whose values are in a snapshot.
fn find_committed(
    history: &[Transaction],
    lists: &BTreeMap<u64, Accesses<'_>>,
) -> Result<BTreeSet<usize>, Anomaly> {
    let is_acknowledged = |index: &usize| matches!(history[*index].outcome, Outcome::Committed(_));
    let mut committed = BTreeSet::from_iter((0..history.len()).filter(is_acknowledged));
    for (list, accesses) in lists {
        let snapshots = accesses
            .iter()
            .filter_map(|(index, access)| Some((*index, access.snapshot?)));
        let Some((reader, values)) = snapshots.max_by_key(|(_, values)| values.len()) else {
            continue;
        };
        for writer in writers_of(*list, values, accesses)? {
            if history[writer].outcome == Outcome::Aborted {
                return Err(Anomaly::AbortedRead { reader, writer });
            }
            committed.insert(writer);
        }
    }
    Ok(committed)
}

/// Returns the longest known version of a list. A version is a snapshot, followed by its reader's values if those have committed.
fn longest_version(
    list: u64,
    accesses: &Accesses<'_>,
    committed: &BTreeSet<usize>,
) -> Result<Vec<u64>, Anomaly> {
    let (mut longest, mut source) = (Vec::new(), 0);
    for (index, access) in accesses {
        let Some(snapshot) = access.snapshot else {
            continue;
        };
        let own: &[u64] = if committed.contains(index) {
            &access.appended
        } else {
            &[]
        };
        let version = [snapshot, own].concat();
        if longest.starts_with(&version) {
            continue;
        }
        if !version.starts_with(&longest) {
            return Err(Anomaly::DivergedList {
                list,
                transactions: [source, *index],
            });
        }
        (longest, source) = (version, *index);
    }
    Ok(longest)
}

/// Returns the writer of each value in a version of a list.
fn writers_of(list: u64, values: &[u64], accesses: &Accesses<'_>) -> Result<Vec<usize>, Anomaly> {
    // For each value, its writer and that writer's previous value.
    let mut origins = BTreeMap::new();
    for (writer, access) in accesses {
        let mut previous = None;
        for value in &access.appended {
            let known = origins.insert(*value, (*writer, previous.replace(*value)));
            assert!(
                known.is_none(),
                "the history appends {value} to list {list} twice"
            );
        }
    }
    let mut writers = Vec::new();
    for (at, &value) in values.iter().enumerate() {
        match origins.remove(&value) {
            Some((writer, None)) => writers.push(writer),
            Some((writer, previous)) if previous.as_ref() == values[..at].last() => writers.push(writer),
            _ => return Err(Anomaly::MisplacedValue { list, value }),
        }
    }
    Ok(writers)
}

/// A graph of events: two for each transaction, and then one for each acknowledgement.
struct Order {
    transactions: usize,
    /// For each event, those that must precede it.
    earlier: Vec<Vec<usize>>,
}

fn snapshot_of(transaction: usize) -> usize {
    2 * transaction
}

fn commit_of(transaction: usize) -> usize {
    2 * transaction + 1
}

impl Order {
    fn new(transactions: usize) -> Order {
        let events = (0..transactions).flat_map(|index| [vec![], vec![snapshot_of(index)]]);
        Order {
            transactions,
            earlier: events.collect(),
        }
    }

    /// `writers` are those of the values in the list's longest version.
    fn add_list(&mut self, accesses: &Accesses<'_>, writers: &[usize], committed: &BTreeSet<usize>) {
        for pair in writers.windows(2).filter(|pair| pair[0] != pair[1]) {
            self.earlier[snapshot_of(pair[1])].push(commit_of(pair[0]));
        }
        // Committed values that nobody has read come after all others.
        let mut unread = BTreeMap::from_iter(
            accesses
                .iter()
                .map(|(index, access)| (*index, access.appended.len())),
        );
        for writer in writers {
            unread.entry(*writer).and_modify(|values| *values -= 1);
        }
        unread.retain(|writer, values| *values > 0 && committed.contains(writer));
        let unread = Vec::from_iter(unread.into_keys());
        for writer in &unread {
            self.earlier[snapshot_of(*writer)].extend(writers.last().copied().map(commit_of));
        }
        for (reader, access) in accesses {
            let Some(snapshot) = access.snapshot else {
                continue;
            };
            let (seen, unseen) = writers.split_at(snapshot.len());
            self.earlier[snapshot_of(*reader)].extend(seen.last().copied().map(commit_of));
            for writer in unseen.get(..1).unwrap_or(&unread) {
                self.earlier[commit_of(*writer)].push(snapshot_of(*reader));
            }
        }
    }

    /// Chains the acknowledgements of writers, so that each snapshot needs only one edge.
    fn add_real_time(&mut self, history: &[Transaction]) {
        let is_append = |operation: &Operation| matches!(operation, Operation::Append { .. });
        let mut acknowledgements = Vec::new();
        for (index, transaction) in history.iter().enumerate() {
            if let Outcome::Committed(time) = transaction.outcome
                && transaction.operations.iter().any(is_append)
            {
                acknowledgements.push((time, index));
            }
        }
        acknowledgements.sort_unstable();
        let first = self.earlier.len();
        let last_of = |count: usize| count.checked_sub(1).map(|last| first + last);
        for (count, (_, index)) in acknowledgements.iter().enumerate() {
            self.earlier
                .push(last_of(count).into_iter().chain([commit_of(*index)]).collect());
        }
        for (index, transaction) in history.iter().enumerate() {
            let count = acknowledgements.partition_point(|(time, _)| Some(*time) < transaction.began);
            self.earlier[snapshot_of(index)].extend(last_of(count));
        }
    }

    /// Returns the sorted transactions of one cycle. The search has no recursion, because paths are as long as the history.
    fn find_cycle(&self) -> Option<Vec<usize>> {
        let mut edges = Vec::from_iter(self.earlier.iter().map(|events| events.iter()));
        let mut is_on_path = vec![false; edges.len()];
        for start in 0..edges.len() {
            let mut path = vec![start];
            while let Some(&event) = path.last() {
                is_on_path[event] = true;
                match edges[event].next() {
                    Some(next) if is_on_path[*next] => {
                        let cycle = path
                            .iter()
                            .skip_while(|event| *event != next)
                            .map(|event| event / 2);
                        let transactions =
                            BTreeSet::from_iter(cycle.filter(|index| *index < self.transactions));
                        return Some(Vec::from_iter(transactions));
                    }
                    Some(next) => path.push(*next),
                    None => {
                        is_on_path[event] = false;
                        path.pop();
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
