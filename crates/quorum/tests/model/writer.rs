//! The steps of a writer. It may make any change that the rules permit, not only those that healing would make.

use crate::protocol::{Protocol, Rule};
use crate::state::{Answer, Epoch, Lsn, Membership, Position, Segment, Set, State, Writer};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriterStep {
    Choose(Membership, Position),
    Write,
    /// The first one of an epoch makes its start the VDL: the volume is held.
    Acknowledge(Lsn),
    /// Proposes the old set together with another one: these segments (a bit for each index), and new ones for the rest.
    Join {
        kept: u16,
    },
    /// Proposes one of the two sets alone.
    Leave(Set),
}

impl Protocol {
    pub fn writer_steps(&self, state: &State, epoch: Epoch, add: &mut impl FnMut(WriterStep)) {
        let Some(writer) = state.writers[usize::from(epoch)] else {
            return self.choices(state, epoch, add);
        };
        let next = writer.vdl.map_or(writer.chosen.lsn, |vdl| vdl + 1);
        if next <= writer.log_end && self.is_durable(state, epoch, next) {
            add(WriterStep::Acknowledge(next));
        }
        let Some(vdl) = writer.vdl else { return };
        if state.records < self.records {
            add(WriterStep::Write);
        }
        if state.changes < self.changes
            && (self.is_persisted(state, epoch) || !self.obeys(Rule::PersistBeforeNextChange))
        {
            self.joins(state, writer.membership, add);
            let Membership { old, new, .. } = writer.membership;
            if old != new {
                add(WriterStep::Leave(old));
                if self.may_stand_alone(state, epoch, new, vdl) {
                    add(WriterStep::Leave(new));
                }
            }
        }
    }

    /// Adds every log that some write quorum of the promises would choose, under any membership.
    fn choices(&self, state: &State, epoch: Epoch, add: &mut impl FnMut(WriterStep)) {
        let order = |end: Position| match self.without {
            Some(Rule::ChooseByEpoch) => (0, end.lsn),
            Some(Rule::ChooseByScl) => (end.epoch, 0),
            _ => (end.epoch, end.lsn),
        };
        let needed = self.quorum() - usize::from(!self.obeys(Rule::QuorumOfPromises));
        // An attempt has its membership before it asks. If a later epoch has stamped that one, a write quorum refuses.
        for &known in state.memberships.iter().filter(|known| known.stamp < epoch) {
            let promise = |segment: &Segment| match segment.answer(epoch) {
                Answer::Promised { end, membership } if segment.is_in(known) => {
                    (self.rank(membership) <= self.rank(known) || !self.obeys(Rule::HighestMembership))
                        .then_some(end)
                }
                _ => None,
            };
            let mut previous = None;
            for best in state.segments.iter().filter_map(promise).flatten() {
                let agrees = |segment: &Segment| {
                    promise(segment).is_some_and(|end| end.map(order) <= Some(order(best)))
                };
                let sets = self.sets(known, Rule::PromisesInOldSet, Rule::PromisesInNewSet);
                if previous != Some(best) && sets.iter().all(|&set| state.count(set, agrees) >= needed) {
                    add(WriterStep::Choose(known, best));
                }
                previous = Some(best);
            }
        }
    }

    /// Returns the sets that need a quorum, given the rule that demands each.
    fn sets(&self, membership: Membership, old: Rule, new: Rule) -> [Set; 2] {
        [
            if self.obeys(old) {
                membership.old
            } else {
                membership.new
            },
            if self.obeys(new) {
                membership.new
            } else {
                membership.old
            },
        ]
    }

    fn has_reached(&self, segment: &Segment, epoch: Epoch, lsn: Lsn) -> bool {
        matches!(segment.answer(epoch), Answer::Accepted { scl, .. } if scl >= Some(lsn))
            || (!self.obeys(Rule::CountOwnEpoch) && segment.scl() >= lsn)
    }

    fn is_durable(&self, state: &State, epoch: Epoch, lsn: Lsn) -> bool {
        let writer = state.writer(epoch);
        let rule = if writer.vdl.is_some() {
            Rule::QuorumOfAppends
        } else {
            Rule::QuorumOfStarts
        };
        let needed = self.quorum() - usize::from(!self.obeys(rule));
        self.sets(writer.membership, Rule::CountInOldSet, Rule::CountInNewSet)
            .iter()
            .all(|&set| state.count(set, |segment| self.has_reached(segment, epoch, lsn)) >= needed)
    }

    /// Whether a write quorum of each set of the writer's membership has it. The previous membership is not asked.
    pub fn is_persisted(&self, state: &State, epoch: Epoch) -> bool {
        let Membership { old, new, .. } = state.writer(epoch).membership;
        let has_it = |segment: &Segment| {
            matches!(
                segment.answer(epoch),
                Answer::Accepted {
                    has_membership: true,
                    ..
                }
            )
        };
        [old, new]
            .iter()
            .all(|&set| state.count(set, has_it) >= self.quorum())
    }

    fn may_stand_alone(&self, state: &State, epoch: Epoch, set: Set, vdl: Lsn) -> bool {
        let has_vdl = |segment: &Segment| self.has_reached(segment, epoch, vdl);
        let has_pages =
            |segment: &Segment| matches!(segment.answer(epoch), Answer::Accepted { has_pages: true, .. });
        let began = state.writer(epoch).began;
        let has_recent_pages =
            |segment: &Segment| has_pages(segment) && self.has_reached(segment, epoch, began);
        let count = match self.without {
            Some(Rule::VdlBeforeLeaving) => state.count(set, has_pages),
            Some(Rule::PagesBeforeLeaving) => state.count(set, has_vdl),
            Some(Rule::PagesReachChange) => state.count(set, has_vdl).min(state.count(set, has_pages)),
            _ => state.count(set, has_vdl).min(state.count(set, has_recent_pages)),
        };
        count >= self.quorum()
    }

    fn joins(&self, state: &State, current: Membership, add: &mut impl FnMut(WriterStep)) {
        let segments = &state.segments;
        let bits = |has: &dyn Fn(usize) -> bool| -> u16 {
            (0..segments.len())
                .filter(|&index| has(index))
                .map(|index| 1 << index)
                .sum()
        };
        let [old, new] = [current.old, current.new].map(|set| bits(&|index| segments[index].sets & set != 0));
        let twins = bits(&|index| index > 0 && segments[index - 1] == segments[index]);
        let spares = self.members + self.spares - segments.len();
        let sizes = self.members.saturating_sub(spares)..=self.members;
        for kept in (0..=old | new).filter(|kept| kept & !(old | new) == 0) {
            let skips_twin = ((kept & twins) >> 1) & !kept != 0;
            if sizes.contains(&(kept.count_ones() as usize)) && kept != old && kept != new && !skips_twin {
                add(WriterStep::Join { kept });
            }
        }
    }

    pub fn step_writer(&self, state: &mut State, epoch: Epoch, step: WriterStep) {
        match step {
            WriterStep::Choose(known, chosen) => {
                let membership = Membership {
                    stamp: epoch,
                    ..known
                };
                state.writers[usize::from(epoch)] = Some(Writer {
                    chosen,
                    log_end: chosen.lsn,
                    vdl: None,
                    membership,
                    began: chosen.lsn,
                });
                state.memberships.push(membership);
                for segment in &mut state.segments {
                    segment.answers[usize::from(epoch)] = Answer::Nothing;
                }
            }
            WriterStep::Write => {
                state.records += 1;
                state.writer_mut(epoch).log_end += 1;
            }
            WriterStep::Acknowledge(lsn) => state.writer_mut(epoch).vdl = Some(lsn),
            WriterStep::Join { kept } => {
                let membership = state.writer(epoch).membership;
                let new = 2 << state.changes;
                for (index, segment) in state.segments.iter_mut().enumerate() {
                    if kept & (1 << index) != 0 {
                        segment.sets |= new;
                    }
                }
                for _ in kept.count_ones() as usize..self.members {
                    state.segments.push(Segment {
                        sets: new,
                        membership,
                        ..Segment::default()
                    });
                }
                let old = if self.obeys(Rule::SetInCommon) {
                    membership.old
                } else {
                    new
                };
                propose(state, epoch, [old, new]);
            }
            WriterStep::Leave(set) => propose(state, epoch, [set, set]),
        }
    }
}

fn propose(state: &mut State, epoch: Epoch, [old, new]: [Set; 2]) {
    let version = state.writer(epoch).membership.version + 1;
    let membership = Membership {
        stamp: epoch,
        version,
        old,
        new,
    };
    let writer = state.writer_mut(epoch);
    writer.membership = membership;
    writer.began = writer.vdl.filter(|_| old != new).unwrap_or(0);
    state.memberships.push(membership);
    state.changes += 1;
    for segment in &mut state.segments {
        if let Answer::Accepted { has_membership, .. } = &mut segment.answers[usize::from(epoch)] {
            *has_membership = false;
        }
    }
}
