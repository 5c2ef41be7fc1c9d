//! Two ways to search a model: every state, or random runs where there are too many states.

use stateright::{Checker, Expectation, HasDiscoveries, Model};
use testkit::Random;

use crate::protocol::{Protocol, Step};
use crate::segment::SegmentStep;
use crate::state::State;
use crate::writer::WriterStep;

const MAX_RUN_STEPS: usize = 300;

/// The outcome of a search.
pub struct Search {
    /// The number of distinct states, or of runs.
    pub count: usize,
    /// A property that does not hold, and the steps that lead there.
    pub violation: Option<(&'static str, Vec<Step>)>,
    /// The properties that some state should have had.
    pub unreached: Vec<&'static str>,
}

/// Visits every state, breadth first, or those up to the first violation.
pub fn exhaust(protocol: Protocol) -> Search {
    let checker = protocol
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let mut found = checker.discoveries();
    let mut search = Search {
        count: checker.unique_state_count(),
        violation: None,
        unreached: Vec::new(),
    };
    for property in protocol.properties() {
        match (property.expectation, found.remove(property.name)) {
            (Expectation::Always, Some(path)) => {
                search
                    .violation
                    .get_or_insert((property.name, path.into_actions()));
            }
            (Expectation::Sometimes, None) => search.unreached.push(property.name),
            _ => {}
        }
    }
    search
}

/// Makes this many random runs, or those up to the first violation. They are the same each time.
pub fn sample(protocol: Protocol, runs: usize) -> Search {
    let (always, mut unreached): (Vec<_>, Vec<_>) = protocol
        .properties()
        .into_iter()
        .partition(|property| property.expectation == Expectation::Always);
    let (mut count, mut violation) = (0, None);
    while count < runs && violation.is_none() {
        count += 1;
        let mut random = Random::new(count as u64);
        let mut state = State::new(protocol.members);
        let (mut path, mut steps, mut weights) = (Vec::new(), Vec::new(), [0; KINDS]);
        while path.len() < MAX_RUN_STEPS && violation.is_none() {
            if path.is_empty() || random.chance(10) {
                weights.fill_with(|| 1 << random.below(8));
            }
            steps.clear();
            protocol.actions(&state, &mut steps);
            let weight = |step: &Step| weigh(&state, *step, &weights);
            let Some(step) = random.weighted(&steps, weight) else {
                break;
            };
            path.push(step);
            state = protocol
                .next_state(&state, step)
                .expect("every step has a result");
            unreached.retain(|property| !(property.condition)(&protocol, &state));
            let broken = always
                .iter()
                .find(|property| !(property.condition)(&protocol, &state));
            violation = broken.map(|property| (property.name, path.clone()));
        }
    }
    Search {
        count,
        violation,
        unreached: unreached.iter().map(|property| property.name).collect(),
    }
}

const KINDS: usize = 9;

/// With equal weights, the last epoch would nearly always fence the others before they have done anything.
fn weigh(state: &State, step: Step, weights: &[usize; KINDS]) -> usize {
    let is_chosen = |epoch: u8| state.writers[usize::from(epoch)].is_some();
    match step {
        Step::Segment(_, SegmentStep::Promise(epoch)) if is_chosen(epoch) => 64 * weights[0],
        Step::Segment(_, SegmentStep::Promise(epoch)) if is_chosen(epoch - 1) => 8 * weights[1],
        Step::Segment(_, SegmentStep::Promise(_) | SegmentStep::Wipe) => 8,
        Step::Segment(_, SegmentStep::Start(_)) => 64 * weights[2],
        Step::Segment(_, SegmentStep::ChangeMembership(_)) => 64 * weights[3],
        Step::Segment(_, SegmentStep::Receive | SegmentStep::Sync | SegmentStep::Fetch(_)) => 64 * weights[4],
        Step::Segment(..) => 32 * weights[5],
        Step::Writer(_, WriterStep::Write) => 16 * weights[6],
        Step::Writer(_, WriterStep::Join { .. }) => 16 * weights[7],
        Step::Writer(..) => 512 * weights[8],
    }
}
