//! Shows that each rule is needed, and that the properties can fail: the model runs without one rule at a time.

use crate::bounds::{MANY_CHANGES, MANY_TAKEOVERS, WITH_STORAGE};
use crate::protocol::{Protocol, Rule};
use crate::search::sample;

const MAX_RUNS: usize = 200_000;

const OF_TAKEOVERS: &[Rule] = &[
    Rule::PromiseOnlyUpwards,
    Rule::PromiseIsPersisted,
    Rule::PromiseFences,
    Rule::QuorumOfPromises,
    Rule::ChooseByEpoch,
    Rule::ChooseByScl,
    Rule::EpochFromHistory,
    Rule::StartCuts,
    Rule::FetchBeforeEntry,
    Rule::QuorumOfStarts,
    Rule::SyncBeforeAnswer,
    Rule::QuorumOfAppends,
    Rule::CountOwnEpoch,
    Rule::PeerHasSameHistory,
    Rule::NoAmnesia,
];
const OF_CHANGES: &[Rule] = &[
    Rule::PromisesInOldSet,
    Rule::PromisesInNewSet,
    Rule::HighestMembership,
    Rule::StartBringsMembership,
    Rule::Stamp,
    Rule::OnlyHolderChanges,
    Rule::CountInOldSet,
    Rule::CountInNewSet,
    Rule::PersistBeforeNextChange,
    Rule::SetInCommon,
    Rule::VdlBeforeLeaving,
];
const OF_STORAGE: &[Rule] = &[
    Rule::PagesBeforeLeaving,
    Rule::PagesReachChange,
    Rule::PersistBeforeRetiring,
    Rule::BeginAtDurableLsn,
    Rule::ApplyOnlyDurable,
    Rule::TrimOnlyApplied,
    Rule::SnapshotReachesLog,
];

#[test]
fn every_removed_rule_is_found() {
    let mut missed = Vec::new();
    println!("\n| without | property | runs |");
    for (bounds, rules) in [
        (MANY_TAKEOVERS, OF_TAKEOVERS),
        (MANY_CHANGES, OF_CHANGES),
        (WITH_STORAGE, OF_STORAGE),
    ] {
        for &rule in rules {
            let search = sample(
                Protocol {
                    without: Some(rule),
                    ..bounds
                },
                MAX_RUNS,
            );
            match search.violation {
                Some((property, _)) => println!("| {rule:?} | {property} | {} |", search.count),
                None => missed.push(rule),
            }
        }
    }
    assert_eq!(missed, []);
}
