//! The state of the model. An LSN is a number of records, and a record is the epoch that wrote it.
//!
//! Nothing refers to a segment by name: its sets and its answers to each writer are part of the segment. Sorting the
//! segments therefore gives one state for all that differ only in names.

/// An index into [`State::writers`].
pub type Epoch = u8;
pub type Lsn = u8;
/// A set of members, as one bit of [`Segment::sets`].
pub type Set = u8;

pub const MAX_EPOCHS: usize = 4;
pub const MAX_RECORDS: usize = 4;

/// Both sets are the same unless a change is under way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Membership {
    pub stamp: Epoch,
    pub version: u8,
    pub old: Set,
    pub new: Set,
}

/// The end of a log, in the order in which logs are chosen. The last epoch determines the whole history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Position {
    pub epoch: Epoch,
    pub lsn: Lsn,
}

/// The most that a writer can have received from a segment. The writer may act on less, or much later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Answer {
    #[default]
    Nothing,
    Promised {
        end: Option<Position>,
        membership: Membership,
    },
    Accepted {
        /// `None` until the log has reached the epoch's start.
        scl: Option<Lsn>,
        has_membership: bool,
        has_pages: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Life {
    #[default]
    Alive,
    Wiped,
    Retired,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Segment {
    pub sets: Set,
    pub life: Life,
    pub promised: Epoch,
    /// Whether the Start of the promised epoch has been accepted.
    pub has_accepted: bool,
    pub membership: Membership,
    /// The end of the synced log. `None` without a base.
    pub end: Option<Position>,
    /// Whether one more record has been received, which a crash loses.
    pub has_unsynced: bool,
    /// The records that the log stands for, including those below `log_begin`.
    pub records: [Option<Epoch>; MAX_RECORDS],
    pub log_begin: Lsn,
    /// The LSN up to which the pages contain the log. `None` without pages.
    pub applied: Option<Lsn>,
    pub answers: [Answer; MAX_EPOCHS],
}

/// The writer of an epoch whose log has been chosen. A writer that has died is one that takes no more steps.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Writer {
    pub chosen: Position,
    pub log_end: Lsn,
    /// `None` until the volume is held.
    pub vdl: Option<Lsn>,
    pub membership: Membership,
    /// The VDL when this writer began or inherited the change that is under way.
    pub began: Lsn,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub segments: Vec<Segment>,
    pub writers: [Option<Writer>; MAX_EPOCHS],
    /// Every membership that was ever sent. It may arrive at any time, and any taker may begin with it.
    pub memberships: Vec<Membership>,
    pub records: u8,
    pub changes: u8,
    pub wipes: u8,
}

impl Segment {
    pub fn is_in(&self, membership: Membership) -> bool {
        self.sets & (membership.old | membership.new) != 0
    }

    pub fn scl(&self) -> Lsn {
        self.end.map_or(0, |end| end.lsn)
    }

    pub fn answer(&self, epoch: Epoch) -> Answer {
        self.answers[usize::from(epoch)]
    }

    /// Deletes the directory. Answers that it has sent may still arrive.
    pub fn erase(&mut self, life: Life) {
        *self = Segment {
            life,
            sets: self.sets,
            answers: self.answers,
            ..Segment::default()
        };
    }
}

impl State {
    /// Returns a volume that epoch 0 holds, and has not written to.
    pub fn new(members: usize) -> State {
        let membership = Membership {
            old: 1,
            new: 1,
            ..Membership::default()
        };
        let mut segment = Segment {
            sets: 1,
            has_accepted: true,
            membership,
            end: Some(Position::default()),
            applied: Some(0),
            ..Segment::default()
        };
        segment.answers[0] = Answer::Accepted {
            scl: Some(0),
            has_membership: true,
            has_pages: true,
        };
        let mut writers = [None; MAX_EPOCHS];
        writers[0] = Some(Writer {
            vdl: Some(0),
            membership,
            ..Writer::default()
        });
        State {
            segments: vec![segment; members],
            writers,
            memberships: vec![membership],
            records: 0,
            changes: 0,
            wipes: 0,
        }
    }

    pub fn writer(&self, epoch: Epoch) -> Writer {
        self.writers[usize::from(epoch)].expect("the epoch's log has been chosen")
    }

    pub fn writer_mut(&mut self, epoch: Epoch) -> &mut Writer {
        self.writers[usize::from(epoch)]
            .as_mut()
            .expect("the epoch's log has been chosen")
    }

    pub fn epochs(&self) -> impl Iterator<Item = (Epoch, Writer)> {
        (0..)
            .zip(&self.writers)
            .filter_map(|(epoch, writer)| Some((epoch, (*writer)?)))
    }

    /// Returns the last epoch in the history of `epoch` that starts at or below `lsn`.
    pub fn epoch_at(&self, mut epoch: Epoch, lsn: Lsn) -> Epoch {
        while self.writer(epoch).chosen.lsn > lsn {
            epoch = self.writer(epoch).chosen.epoch;
        }
        epoch
    }

    /// Returns how much of the log up to `end` is in the history of `epoch`.
    pub fn common_end(&self, end: Position, epoch: Epoch) -> Lsn {
        (0..end.lsn)
            .find(|&lsn| self.epoch_at(end.epoch, lsn) != self.epoch_at(epoch, lsn))
            .unwrap_or(end.lsn)
    }

    /// Returns how much of the log up to `end` has been acknowledged, which is the most that a segment can know.
    pub fn durable_end(&self, end: Position) -> Lsn {
        let durable = |(epoch, writer): (Epoch, Writer)| Some(writer.vdl?.min(self.common_end(end, epoch)));
        self.epochs().filter_map(durable).max().unwrap_or(0)
    }

    pub fn count(&self, set: Set, has: impl Fn(&Segment) -> bool) -> usize {
        self.segments
            .iter()
            .filter(|segment| segment.sets & set != 0 && has(segment))
            .count()
    }
}
