//! The choice of the log that a new epoch continues.

use types::{Base, ClusterFacts, Epoch, History, HistoryEntry, Lsn, SegmentId};

use crate::segment::Granted;

/// The log that a new epoch continues. It contains everything that was ever acknowledged: a write quorum acknowledged
/// it, a write quorum answered, and any two write quorums have a segment in common.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChosenLog {
    /// The segment whose log it is.
    pub source: SegmentId,
    /// Its history up to its SCL.
    pub history: History,
    /// Its SCL, at which the new epoch starts.
    pub start_lsn: Lsn,
    pub base: Base,
    pub facts: ClusterFacts,
}

impl ChosenLog {
    /// Whether the whole log was written by the epochs in `history`, so that no later epoch has written anything.
    ///
    /// Later epochs may have started at the very end of the log, in attempts that got no further. If one of them had
    /// written anything that was acknowledged, it would be in this log.
    pub fn is_of(&self, history: &History) -> bool {
        let last = history
            .last()
            .filter(|last| self.history.last_common(history) == Some(*last));
        last.and_then(|last| self.history.end_of(last.epoch))
            .is_some_and(|end| end >= self.start_lsn)
    }

    /// Returns the history with which to start `epoch`.
    ///
    /// # Errors
    /// `epoch` is not above the log's last one.
    pub fn start_history(&self, epoch: Epoch) -> Result<History, ChooseError> {
        let mut history = self.history.clone();
        let entry = HistoryEntry {
            epoch,
            start_lsn: self.start_lsn,
        };
        history.push(entry).map_err(|_| ChooseError::EpochTooLow {
            epoch,
            last: history.last().map_or(Epoch::NONE, |last| last.epoch),
        })?;
        Ok(history)
    }
}

/// A contradiction between promises. It is a protocol error, never a matter of timing.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChooseError {
    #[error("segment {segment} has a log but no base")]
    NoBase { segment: SegmentId },
    #[error("epoch {epoch} is not above the log's last epoch {last}")]
    EpochTooLow { epoch: Epoch, last: Epoch },
    #[error("the chosen log ends at {start_lsn}, but segment {segment} knows {vdl} to be durable")]
    DurableLost {
        segment: SegmentId,
        vdl: Lsn,
        start_lsn: Lsn,
    },
}

/// Chooses among the promises of a write quorum: the highest last epoch, then the highest SCL.
///
/// Returns `None` if no segment has a log, so the volume is still empty. (In that case no Start can have reached a
/// write quorum, and nothing was ever acknowledged.)
///
/// # Errors
/// The promises cannot all be true.
pub fn choose_log<'a>(
    promises: impl Iterator<Item = (SegmentId, &'a Granted)> + Clone,
) -> Result<Option<ChosenLog>, ChooseError> {
    let last_epoch = |granted: &Granted| granted.history.epoch_at(granted.scl).unwrap_or(Epoch::NONE);
    let best = promises
        .clone()
        .filter(|(_, granted)| !granted.history.is_empty())
        .max_by_key(|(segment, granted)| (last_epoch(granted), granted.scl, *segment));
    let Some((source, granted)) = best else {
        return Ok(None);
    };
    let (Some(base), Some(facts)) = (granted.base, granted.facts) else {
        return Err(ChooseError::NoBase { segment: source });
    };
    let reached = granted
        .history
        .entries()
        .partition_point(|entry| entry.start_lsn <= granted.scl);
    let chosen = ChosenLog {
        source,
        history: granted.history.prefix(reached),
        start_lsn: granted.scl,
        base,
        facts,
    };
    let mut witnesses: Vec<(Lsn, SegmentId)> = promises
        .filter(|(_, granted)| granted.vdl > chosen.start_lsn)
        .map(|(segment, granted)| (granted.vdl, segment))
        .collect();
    witnesses.sort_unstable();
    // A single witness must have a wrong number: the writer sends each VDL to all segments, and four have the log up to
    // it.
    match witnesses[..] {
        [.., (vdl, segment), _] => Err(ChooseError::DurableLost {
            segment,
            vdl,
            start_lsn: chosen.start_lsn,
        }),
        _ => Ok(Some(chosen)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Membership;
    use uuid::Uuid;

    fn epoch(number: u64) -> Epoch {
        Epoch {
            number,
            writer: Uuid::from_u128(number.into()),
        }
    }

    fn granted(history: &[(u64, u64)], scl: u64) -> Granted {
        let entry = |&(number, start)| HistoryEntry {
            epoch: epoch(number),
            start_lsn: Lsn(start),
        };
        Granted {
            history: History::new(history.iter().map(entry).collect()).unwrap(),
            scl: Lsn(scl),
            base: Some(Base {
                id: Uuid::nil(),
                lsn: Lsn(100),
            }),
            vdl: Lsn(100),
            membership: Membership::first(Vec::new()),
            facts: Some(ClusterFacts {
                system_identifier: 1,
                timeline: 1,
                wal_segment_bytes: 16 << 20,
                data_checksums: false,
                pg_control_version: 1300,
                catalog_version: 1,
                pg_major: types::PgMajor::V15,
            }),
        }
    }

    fn choose(promises: &[Granted]) -> Result<Option<ChosenLog>, ChooseError> {
        let named = promises
            .iter()
            .enumerate()
            .map(|(index, granted)| (SegmentId(Uuid::from_u128(index as u128)), granted));
        choose_log(named)
    }

    #[test]
    fn the_highest_last_epoch_beats_a_longer_log() {
        let old_and_long = granted(&[(1, 100)], 900);
        let new_and_short = granted(&[(1, 100), (2, 300)], 300);
        let chosen = choose(&[old_and_long, new_and_short]).unwrap().unwrap();
        assert_eq!(chosen.source, SegmentId(Uuid::from_u128(1)));
        assert_eq!(chosen.start_lsn, Lsn(300));
    }

    #[test]
    fn of_one_epoch_the_longest_log_is_chosen() {
        let promises = [
            granted(&[(1, 100)], 200),
            granted(&[(1, 100)], 400),
            granted(&[(1, 100)], 300),
        ];
        let chosen = choose(&promises).unwrap().unwrap();
        assert_eq!(chosen.start_lsn, Lsn(400));
        let history = chosen.start_history(epoch(2)).unwrap();
        assert_eq!(history.last().unwrap().start_lsn, Lsn(400));
        assert!(chosen.start_history(epoch(1)).is_err());
    }

    #[test]
    fn a_log_is_its_writers_until_a_later_epoch_has_written() {
        let is_of_second = |entries: &[(u64, u64)]| {
            let chosen = choose(&[granted(entries, 400)]).unwrap().unwrap();
            chosen.is_of(&granted(&[(1, 100), (2, 300)], 400).history)
        };
        assert!(is_of_second(&[(1, 100), (2, 300)]));
        assert!(is_of_second(&[(1, 100), (2, 300), (3, 400), (4, 400)]));
        assert!(!is_of_second(&[(1, 100), (2, 300), (3, 392)]));
        assert!(!is_of_second(&[(1, 100), (2, 300), (3, 392), (4, 400)]));
        assert!(!is_of_second(&[(1, 100), (3, 400)]), "it lacks the second epoch");
    }

    #[test]
    fn without_any_log_the_volume_is_empty() {
        assert_eq!(choose(&[granted(&[], 100), granted(&[], 0)]), Ok(None));
    }

    #[test]
    fn a_log_that_misses_what_is_durable_is_never_chosen() {
        let mut witness = granted(&[(1, 100)], 200);
        witness.vdl = Lsn(500);
        assert!(matches!(
            choose(&[witness.clone(), granted(&[(1, 100)], 400), witness]),
            Err(ChooseError::DurableLost { vdl: Lsn(500), .. })
        ));
    }

    #[test]
    fn one_segment_alone_cannot_declare_a_log_durable() {
        let mut wrong = granted(&[(1, 100)], 200);
        wrong.vdl = Lsn(1 << 40);
        let chosen = choose(&[granted(&[(1, 100)], 400), wrong]).unwrap().unwrap();
        assert_eq!(chosen.start_lsn, Lsn(400));
    }
}
