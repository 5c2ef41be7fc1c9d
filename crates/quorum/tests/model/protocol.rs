//! The protocol as a model: its bounds, its rules and its steps.

use stateright::{Model, Property};

use crate::segment::SegmentStep;
use crate::state::{Epoch, Life, Membership, State};
use crate::writer::WriterStep;

/// A rule that a mutation removes. docs/internals/verification.md states each one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    PromiseOnlyUpwards,
    PromiseIsPersisted,
    PromiseFences,
    QuorumOfPromises,
    PromisesInOldSet,
    PromisesInNewSet,
    HighestMembership,
    ChooseByEpoch,
    ChooseByScl,
    EpochFromHistory,
    StartCuts,
    FetchBeforeEntry,
    QuorumOfStarts,
    StartBringsMembership,
    Stamp,
    SyncBeforeAnswer,
    QuorumOfAppends,
    CountOwnEpoch,
    PeerHasSameHistory,
    NoAmnesia,
    OnlyHolderChanges,
    CountInOldSet,
    CountInNewSet,
    PersistBeforeNextChange,
    SetInCommon,
    VdlBeforeLeaving,
    PagesBeforeLeaving,
    PagesReachChange,
    PersistBeforeRetiring,
    BeginAtDurableLsn,
    ApplyOnlyDurable,
    TrimOnlyApplied,
    SnapshotReachesLog,
}

/// The bounds of one model. Numbers count events in a whole run, by all writers together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Protocol {
    /// The size of every set.
    pub members: usize,
    /// Each has its own writer, and all of them may act at the same time.
    pub epochs: u8,
    pub records: u8,
    /// A whole replacement takes two changes. At most 7, because each needs a bit for its set.
    pub changes: u8,
    /// The number of new segments.
    pub spares: usize,
    pub wipes: u8,
    /// Whether receiving and syncing are two steps, with any number of crashes.
    pub has_crashes: bool,
    /// Whether there are trimming, snapshots and retirement. If not, a new segment fetches the whole log.
    pub has_storage: bool,
    pub without: Option<Rule>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The index is the segment's place in the sorted state before the step.
    Segment(usize, SegmentStep),
    Writer(Epoch, WriterStep),
}

impl Protocol {
    pub fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    pub fn quorum(&self) -> usize {
        quorum::write_quorum(self.members)
    }

    pub fn rank(&self, membership: Membership) -> (Epoch, u8) {
        let stamp = if self.obeys(Rule::Stamp) {
            membership.stamp
        } else {
            0
        };
        (stamp, membership.version)
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.members)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (index, segment) in state.segments.iter().enumerate() {
            let is_twin = index > 0 && state.segments[index - 1] == *segment;
            if segment.life == Life::Alive && !is_twin {
                self.segment_steps(state, segment, &mut |step| steps.push(Step::Segment(index, step)));
            }
        }
        for epoch in 0..self.epochs {
            self.writer_steps(state, epoch, &mut |step| steps.push(Step::Writer(epoch, step)));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Segment(index, step) => {
                self.step_segment(before, &mut state.segments[index], step);
                state.wipes += u8::from(step == SegmentStep::Wipe);
            }
            Step::Writer(epoch, step) => self.step_writer(&mut state, epoch, step),
        }
        state.segments.sort_unstable();
        state.memberships.sort_unstable();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Protocol>> {
        crate::properties::of(self)
    }
}
