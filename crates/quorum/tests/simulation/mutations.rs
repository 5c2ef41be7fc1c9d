//! Shows that the checkers can fail: the driver breaks one rule at a time. The product's code stays as it is.

use testkit::seeds::try_seed;

use crate::shares;
use crate::world::World;

const MAX_SEEDS: u64 = 1000;

/// A rule that a mutation removes. docs/internals/verification.md states each one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    PromiseIsPersisted,
    PromiseAcrossMemberships,
    HighestMembership,
    StartCuts,
    SyncBeforeAnswer,
    MembershipIsPersisted,
    CountInEachSet,
    PersistBeforeNextChange,
    PagesBeforeLeaving,
    PersistBeforeRetiring,
    OnlyHolderRetires,
    ApplyOnlyDurable,
    SnapshotReachesLog,
    KeepLogForMembers,
    HistoryCoversLogs,
    AllSurvivorsPromise,
    AllSurvivorsStart,
    AllSurvivorsChange,
    OnlyVotersCount,
    CopyCoversShare,
    TrimKeepsShareFloor,
    OfferKeepsShareFloor,
    NarrowOnlySettled,
    NarrowOnlyServed,
    HalfBeforeParents,
    ReplacedHolderStays,
    CloneInTwoZones,
    ImportInTwoZones,
}

const RULES: &[Rule] = &[
    Rule::PromiseIsPersisted,
    Rule::PromiseAcrossMemberships,
    Rule::HighestMembership,
    Rule::StartCuts,
    Rule::SyncBeforeAnswer,
    Rule::MembershipIsPersisted,
    Rule::CountInEachSet,
    Rule::PersistBeforeNextChange,
    Rule::PagesBeforeLeaving,
    Rule::PersistBeforeRetiring,
    Rule::OnlyHolderRetires,
    Rule::ApplyOnlyDurable,
    Rule::SnapshotReachesLog,
    Rule::KeepLogForMembers,
    Rule::HistoryCoversLogs,
];

const REBUILD_RULES: &[Rule] = &[
    Rule::AllSurvivorsPromise,
    Rule::AllSurvivorsStart,
    Rule::AllSurvivorsChange,
];

const SHARE_RULES: &[Rule] = &[
    Rule::OnlyVotersCount,
    Rule::CopyCoversShare,
    Rule::TrimKeepsShareFloor,
    Rule::OfferKeepsShareFloor,
    Rule::NarrowOnlySettled,
    Rule::NarrowOnlyServed,
    Rule::HalfBeforeParents,
    Rule::ReplacedHolderStays,
    Rule::CloneInTwoZones,
    Rule::ImportInTwoZones,
];

#[test]
fn every_removed_rule_is_found() {
    assert_found(RULES, |seed, rule| World::new(seed, rule).run());
}

#[test]
fn every_removed_rule_of_a_rebuild_is_found() {
    assert_found(REBUILD_RULES, |seed, rule| World::with_rebuilds(seed, rule).run());
}

#[test]
fn every_removed_rule_of_shares_is_found() {
    assert_found(SHARE_RULES, |seed, rule| shares::World::new(seed, rule).run());
}

fn assert_found<T>(rules: &[Rule], run: fn(u64, Option<Rule>) -> T) {
    let mut missed = Vec::new();
    println!("\n| without | checker | seeds |");
    for &rule in rules {
        let fail = |seed| Some((seed, try_seed(|| run(seed, Some(rule))).err()?));
        match (1..=MAX_SEEDS).find_map(fail) {
            Some((seed, violation)) => {
                println!("| {rule:?} | {} | {seed} |", violation.checker);
                assert!(
                    try_seed(|| run(seed, None)).is_ok(),
                    "seed {seed} also fails with all rules"
                );
            }
            None => missed.push(rule),
        }
    }
    assert_eq!(missed, []);
}
