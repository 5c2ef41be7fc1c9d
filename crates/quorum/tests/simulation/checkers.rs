//! The invariants. Checkers see every disk and every writer, and do not use the product's quorum arithmetic.

use std::collections::{BTreeMap, BTreeSet};

use quorum::segment::SegmentState;
use quorum::writer::Tenure;
use quorum::writer::heal::Decision;
use testkit::seeds::violation;
use types::{ComputeId, Epoch, Lsn, Membership, SegmentMember};

use crate::log::{Record, between, end_of, up_to};
use crate::segment::{Fate, Segment};
use crate::volume::{MEMBERS, ZONES, index_of, indexes};
use crate::world::World;
use crate::writer::Phase;

const WRITE_QUORUM: usize = 4;

/// The checkers' memory of a run.
pub struct Ledger {
    /// Every membership that a writer has started with or proposed.
    pub memberships: Vec<Membership>,
    /// The highest one that its writer knows to be persisted.
    persisted: Membership,
    /// The longest log below any writer's VDL.
    durable: Vec<Record>,
    holders: Vec<(ComputeId, Epoch)>,
    /// For each segment, the things that must never decrease, as of its last check.
    marks: BTreeMap<usize, SegmentMarks>,
}

#[derive(Clone, Copy, Debug)]
struct SegmentMarks {
    promised: Epoch,
    rank: (Epoch, u64),
    durable_end: Lsn,
}

impl Ledger {
    pub fn new(first: Membership) -> Ledger {
        Ledger {
            memberships: vec![first.clone()],
            persisted: first,
            durable: Vec::new(),
            holders: Vec::new(),
            marks: BTreeMap::new(),
        }
    }

    /// Returns the memberships under which the volume can still be taken.
    pub fn current_memberships(&self) -> impl Iterator<Item = &Membership> {
        self.memberships
            .iter()
            .filter(|membership| membership.rank() >= self.persisted.rank())
    }
}

impl World {
    /// Returns the log of an epoch's writer. The import's epoch has none.
    pub fn log_of(&self, epoch: Epoch) -> &[Record] {
        self.writers
            .iter()
            .rfind(|writer| writer.epoch() == epoch)
            .map_or(&[], |writer| &writer.log)
    }

    fn durable_log(&self, writer: usize) -> &[Record] {
        up_to(&self.writers[writer].log, self.writers[writer].marks.vdl())
    }

    /// Returns the number of members with a property in the old set, and in the new one.
    fn count_members(&self, membership: &Membership, has: impl Fn(&Segment) -> bool) -> [usize; 2] {
        let has = |member: &&SegmentMember| has(&self.segments[index_of(member.segment)]);
        [
            membership.old_set().filter(has).count(),
            membership.new_set().filter(has).count(),
        ]
    }

    pub fn check_choice(&self, writer: usize) {
        (0..self.writers.len()).for_each(|earlier| self.check_succession(earlier, writer));
    }

    /// Checks that a later epoch starts with all that an earlier one has acknowledged, whichever acted first.
    fn check_succession(&self, earlier: usize, later: usize) {
        let state = &self.writers[later];
        if state.epoch() > self.writers[earlier].epoch()
            && let Some(start) = state.takeover.start_lsn()
            && !up_to(&state.log, start).starts_with(self.durable_log(earlier))
        {
            violation(
                "nothing lost",
                format!("writer {later} lacks records that writer {earlier} has acknowledged"),
            );
        }
    }

    /// Checks a writer's VDL, and that each record that it makes durable is synced on a write quorum of each set.
    pub fn check_acknowledgment(&mut self, writer: usize) {
        (0..self.writers.len()).for_each(|later| self.check_succession(writer, later));
        while let Some(&record) = self.durable_log(writer).get(self.ledger.durable.len()) {
            let has_it = |segment: &Segment| up_to(&segment.log.records, record.end).last() == Some(&record);
            let copies = self.count_members(&self.writers[writer].membership, has_it);
            if copies.iter().any(|&count| count < WRITE_QUORUM) {
                violation(
                    "enough copies",
                    format!("writer {writer} acknowledges {record:?} with {copies:?} copies"),
                );
            }
            self.ledger.durable.push(record);
        }
    }

    /// Checks that the old set of a proposal has enough copies of the pages and of each durable record. A lost segment
    /// counts with its last content, because the writer may not know of the loss yet.
    pub fn check_copies(&self, writer: usize) {
        let membership = &self.writers[writer].membership;
        let copies_of = |record: &Record| {
            let has_it = |segment: &Segment| {
                segment.applied() >= Some(record.end)
                    || between(&segment.log.records, segment.log.begin, record.end).last() == Some(record)
            };
            self.count_members(membership, has_it)[0]
        };
        let pages = self.count_members(membership, |segment| segment.pages.is_some())[0];
        let copies = self
            .durable_log(writer)
            .iter()
            .map(copies_of)
            .fold(pages, usize::min);
        // A rebuild begins with a single copy of the pages, at worst.
        if copies < WRITE_QUORUM && self.rebuilds.is_none() {
            violation(
                "enough copies",
                format!("writer {writer} proposes a set with {copies} copies"),
            );
        }
    }

    pub fn check_segment(&mut self, index: usize) {
        let segment = &self.segments[index];
        let (machine, log) = (&segment.machine, &segment.log);
        let held = between(&log.records, log.begin, Lsn::MAX);
        if machine.scl() != log.scl || held != between(self.log_of(machine.started()), log.begin, log.scl) {
            violation(
                "right log",
                format!("segment {index} does not hold the log of {:?}", machine.started()),
            );
        }
        let durable_end = segment.durable_end();
        if machine.vdl() > end_of(&self.ledger.durable)
            || up_to(held, durable_end) != between(&self.ledger.durable, log.begin, durable_end)
        {
            violation(
                "right VDL",
                format!("segment {index} takes {} for durable", machine.vdl()),
            );
        }
        let mut now = SegmentMarks {
            promised: machine.promised(),
            rank: segment.membership().rank(),
            durable_end,
        };
        let before = self.ledger.marks.entry(index).or_insert(now);
        now.durable_end = durable_end.max(before.durable_end);
        if now.promised < before.promised || now.rank < before.rank || log.scl < now.durable_end {
            violation(
                "nothing forgotten",
                format!(
                    "segment {index} goes from {before:?} to {now:?} with SCL {}",
                    log.scl
                ),
            );
        }
        *before = now;
    }

    /// Checks that the pages contain only durable records, and that the log continues them.
    pub fn check_pages(&self, index: usize) {
        let segment = &self.segments[index];
        if let Some(pages) = &segment.pages
            && !(self.ledger.durable.starts_with(pages)
                && (segment.log.begin..=segment.log.scl).contains(&end_of(pages)))
        {
            violation(
                "right pages",
                format!("segment {index} has wrong pages at {}", end_of(pages)),
            );
        }
    }

    pub fn note_persisted(&mut self, writer: usize) {
        let membership = &self.writers[writer].membership;
        if membership.rank() > self.ledger.persisted.rank() {
            self.ledger.persisted.clone_from(membership);
            self.check_no_member_is_retired();
        }
    }

    /// Looks at the highest membership on any disk, with which the next writer ends up.
    pub fn check_no_member_is_retired(&self) {
        let highest = self
            .segments
            .iter()
            .map(Segment::membership)
            .max_by_key(|known| known.rank())
            .expect("there are segments");
        if self.count_members(highest, |segment| segment.fate == Some(Fate::Retired)) != [0, 0] {
            violation(
                "no member retired",
                format!("one of {:?} is retired", indexes(highest)),
            );
        }
    }

    pub fn note_holder(&mut self, writer: usize) {
        let state = &self.writers[writer];
        if !state.attempt.owner.is_maintainer() {
            self.ledger
                .holders
                .push((state.attempt.owner.compute, state.epoch()));
        }
        self.note_persisted(writer);
    }

    /// Checks that a compute that has lost the volume to another one would find out.
    pub fn check_tenure(&self) {
        let holders = || self.ledger.holders.iter();
        let Some((last, taken)) = holders().max_by_key(|(_, epoch)| epoch) else {
            return;
        };
        let Some(&(compute, held)) = holders()
            .filter(|(other, _)| other != last)
            .max_by_key(|(_, epoch)| epoch)
        else {
            return;
        };
        let is_trying = self
            .writers
            .iter()
            .any(|writer| writer.attempt.owner.compute == compute && writer.epoch() > *taken);
        if held.number == taken.number || is_trying {
            return;
        }
        for membership in self.ledger.current_memberships() {
            let has_witness = indexes(membership).into_iter().any(|index| {
                let holder = self.segments[index].machine.meta().holder.as_ref();
                self.is_running(index) && holder.is_some_and(|holder| holder.epoch >= *taken)
            });
            if has_witness
                && let Tenure::Unbroken { .. } = self.judge_tenure(membership, compute, held.number)
            {
                violation(
                    "tenure",
                    format!(
                        "the holder of {held:?} does not learn of {taken:?}\n{}",
                        self.describe()
                    ),
                );
            }
        }
    }

    /// Whether a holder has six complete members again, on two nodes of each zone.
    pub fn is_healed(&self) -> bool {
        self.writers
            .iter()
            .filter(|writer| writer.phase == Phase::Held && writer.decision == Some(Decision::Healthy))
            .any(|writer| {
                let is_complete = |segment: &&Segment| {
                    segment.fate.is_none()
                        && segment.pages.is_some()
                        && segment.machine.state() == SegmentState::Active
                        && segment.membership().rank() == writer.membership.rank()
                };
                let members = indexes(&writer.membership)
                    .into_iter()
                    .map(|index| &self.segments[index]);
                let nodes: BTreeSet<usize> =
                    members.filter(is_complete).map(|segment| segment.node).collect();
                (0..ZONES)
                    .all(|zone| nodes.iter().filter(|&node| node % ZONES == zone).count() == MEMBERS / ZONES)
            })
    }

    pub fn describe(&self) -> String {
        let membership = self.ledger.memberships.last().expect("there is a first one");
        let segments = membership.members.iter().map(|member| {
            let index = index_of(member.segment);
            let segment = &self.segments[index];
            let (machine, log) = (&segment.machine, &segment.log);
            format!(
                "segment {index} {}: {:?}, {:?}, started {}, membership {:?}, log {} to {}, VDL {}, pages {:?}\n",
                member.way.name(), segment.fate, machine.state(), machine.started(), segment.membership().rank(),
                log.begin, log.scl, machine.vdl(), segment.applied()
            )
        });
        let writers = self
            .writers
            .iter()
            .filter(|writer| writer.is_running())
            .map(|writer| {
                format!(
                    "epoch {}: {:?}, VDL {}, {:?}\n",
                    writer.epoch(),
                    writer.phase,
                    writer.marks.vdl(),
                    writer.decision
                )
            });
        segments.chain(writers).collect()
    }
}
