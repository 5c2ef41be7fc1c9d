//! A model of the protocol with changes of membership, checked with `stateright`. It restates the rules, and does not run
//! the product's state machines. docs/internals/verification.md says what it covers.

mod bounds;
mod mutations;
mod properties;
mod protocol;
mod search;
mod segment;
mod state;
mod writer;

use bounds::{EXHAUSTIVE, EXHAUSTIVE_LARGE, SAMPLED};
use protocol::{Protocol, Rule};
use search::{Search, exhaust, sample};

fn is_full() -> bool {
    std::env::var_os("PG_QUORUM_TEST_FULL").is_some_and(|value| value != "0" && !value.is_empty())
}

fn expect_no_violation(protocol: Protocol, search: &Search, unit: &str) {
    println!("{} {unit}: {protocol:?}", search.count);
    assert_eq!(search.violation, None);
    assert!(
        search.unreached.is_empty(),
        "never reached: {:?}",
        search.unreached
    );
}

#[test]
fn every_state_of_the_small_models_is_safe() {
    let large = if is_full() { EXHAUSTIVE_LARGE } else { &[] };
    for &protocol in EXHAUSTIVE.iter().chain(large) {
        expect_no_violation(protocol, &exhaust(protocol), "states");
    }
}

#[test]
fn the_exhaustive_search_finds_that_three_of_six_are_no_quorum() {
    let protocol = Protocol {
        members: 6,
        without: Some(Rule::QuorumOfAppends),
        ..EXHAUSTIVE[0]
    };
    assert!(exhaust(protocol).violation.is_some());
}

#[test]
fn random_runs_of_the_large_models_are_safe() {
    let runs = if is_full() { 200_000 } else { 3000 };
    for &protocol in SAMPLED {
        expect_no_violation(protocol, &sample(protocol, runs), "runs");
    }
}
