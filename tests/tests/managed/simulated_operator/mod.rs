//! A simulated operator: a seed decides what happens to managed databases in two regions, and a model says what must be true then.
//!
//! ```text
//!  steps::choose ─▶ perform, beside the clients ─▶ checks
//!        ▲                     ▼                     ▲
//!        └───────────────── model ───────────────────┘
//! ```
//!
//! The operator uses only public commands, and printed URIs with TLS. A seed fixes the steps, but not their timing. To add a verb, give
//! it a variant in `steps`, its conditions in `steps::candidates`, and its commands and effects in `perform`.

mod checks;
mod clients;
mod ledger;
mod model;
mod perform;
mod steps;
mod world;

use std::collections::BTreeMap;
use std::time::Instant;

use rand::SeedableRng;
use rand::rngs::StdRng;

use self::model::Model;
use self::steps::{Step, Verb};
use self::world::World;

/// The number of steps before the operator ends the last trouble, and checks all databases.
const STEPS: usize = 60;

/// Prints how to repeat a run that fails.
struct Replay(u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "To take the same steps: PG_QUORUM_TEST_SEED={} cargo xtask test simulated_operator -E 'test(long::)'",
                self.0
            );
        }
    }
}

/// Takes steps while `goes_on` says so, given how often each verb was used.
fn operate(seed: u64, goes_on: impl Fn(&BTreeMap<&str, usize>) -> bool) {
    let _replay = Replay(seed);
    let (began, mut random) = (Instant::now(), StdRng::seed_from_u64(seed));
    let (mut world, mut model) = (World::start(), Model::default());
    let mut uses = BTreeMap::new();
    while goes_on(&uses) {
        let step = steps::choose(&model, &uses, &mut random);
        *uses.entry(step.verb.name(&model)).or_default() += 1;
        take(&step, &mut world, &mut model);
    }
    while let Some(verb) = steps::repair(&model) {
        take(&Step::plain(verb), &mut world, &mut model);
    }
    model.sides_mut().for_each(|side| side.may_sleep = false);
    checks::all(&world, &mut model);
    println!(
        "seed {seed}: {} steps in {} s, {} acknowledged commits; {uses:?}",
        uses.values().sum::<usize>(),
        began.elapsed().as_secs(),
        model.acknowledged
    );
}

fn take(step: &Step, world: &mut World, model: &mut Model) {
    world.note(&format!("# {step:?}"));
    if matches!(step.verb, Verb::Sleep(..)) {
        perform::perform(step, world, model, None);
    } else {
        let clients = clients::start(world, model, step.verb.database());
        perform::perform(step, world, model, Some(&clients));
        model.record(clients.finish());
    }
    checks::all(world, model);
}

/// The seed is fixed, so that the run is short.
#[test]
fn each_verb_leaves_what_the_model_expects() {
    operate(1, |uses| uses.len() < Verb::COUNT);
}

mod long {
    use super::model::Trouble;
    use super::*;

    #[test]
    fn a_rejoin_from_before_a_split_finishes_it_when_its_zone_returns() {
        let (mut world, mut model) = (World::start(), Model::default());
        for verb in [
            Verb::Create("shop", 0),
            Verb::Follow("shop"),
            Verb::Fail(Trouble::Link),
            Verb::Split("shop", 0),
            Verb::Promote("shop"),
        ] {
            take(&Step::plain(verb), &mut world, &mut model);
        }
        let beyond_fork = world
            .positions(0, "shop", "indexed_lsn")
            .into_iter()
            .min()
            .unwrap();
        for verb in [Verb::Recover, Verb::Fail(Trouble::Zone(0, "az2"))] {
            take(&Step::plain(verb), &mut world, &mut model);
        }
        // Once the nodes have built pages beyond the fork, the rejoin takes their first snapshot.
        world::eventually(|| {
            let applied = world.positions(0, "shop", "applied_lsn");
            let is_built = applied.len() >= 4 && applied.iter().all(|lsn| *lsn >= beyond_fork);
            is_built
                .then_some(())
                .ok_or(format!("{applied:?} is below {beyond_fork}"))
        });
        take(&Step::plain(Verb::Rejoin("shop")), &mut world, &mut model);
        let layout = checks::show(&world, 0, "shop").unwrap().layout.unwrap();
        assert!(layout.is_splitting, "{layout:?}");
        take(&Step::plain(Verb::Recover), &mut world, &mut model);
    }

    #[test]
    fn the_steps_of_a_new_seed_leave_what_the_model_expects() {
        operate(pg_quorum_tests::seed(), |uses| {
            uses.values().sum::<usize>() < STEPS
        });
    }
}

mod full_length {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_hour_of_new_seeds_leaves_what_the_model_expects() {
        let began = Instant::now();
        while began.elapsed() < Duration::from_hours(1) {
            operate(rand::random(), |uses| uses.values().sum::<usize>() < STEPS);
        }
    }
}
