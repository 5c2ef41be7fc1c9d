//! Shows that each rule is needed and that each checker can fail. The driver breaks one rule at a time, or alters the messages that
//! the product's code receives. That code stays as it is.

use testkit::seeds::try_seed;

use crate::checkers::{
    ABORTS, APPLIERS, CONSTRAINTS, DURABILITY, EQUAL_SITES, ISOLATION, OWN_COMMITS, PROGRESS, SEQUENCES,
};
use crate::world::World;

const MAX_SEEDS: u64 = 1000;

/// Declares each rule together with the checker that must notice its removal, so that none is left untested.
macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident => $checker:ident,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Rule {
            $($(#[$doc])* $rule,)*
        }

        const RULES: &[(Rule, &str)] = &[$((Rule::$rule, $checker),)*];
    };
}

rules! {
    /// An append has the keys of its row lock.
    ContentKeys => ISOLATION,
    /// The check of a foreign key has a shared key for the parent's existence.
    ExistenceKeys => CONSTRAINTS,
    /// A value in a unique index has a key.
    UniqueKeys => APPLIERS,
    /// A request names only what its site has applied.
    BaseIsApplied => APPLIERS,
    /// The applier also locks the rows that an entry has only locked.
    ApplierTakesLocks => CONSTRAINTS,
    /// The journal reports a position only when it is durable.
    AnswerWhenDurable => DURABILITY,
    /// Sites receive only durable entries.
    StreamOnlyDurable => APPLIERS,
    /// After a start, the journal refuses bases below its first entry.
    RefuseOlderRequests => ISOLATION,
    /// A site confirms only positions that are durable in its own log.
    ConfirmOnlyDurable => APPLIERS,
    /// An accepted transaction commits only in its turn.
    WaitForTurn => EQUAL_SITES,
    /// The applier leaves an entry to its session, if that still waits.
    OfferTurn => PROGRESS,
    /// The applier applies an entry whose session has ended in its turn.
    ApplyForLostSession => EQUAL_SITES,
    /// A session's commit stores its position.
    PositionCommitsWithRows => APPLIERS,
    /// A site that starts admits nobody until it has reached the journal's end.
    CatchUpAtStart => OWN_COMMITS,
    /// Unless it asks for a local snapshot, a transaction first waits for the journal's latest position.
    CatchUpAtBegin => ISOLATION,
    /// A transaction that blocks the applier is rolled back.
    ApplierWins => PROGRESS,
    /// An accepted transaction that cannot complete gets 08007, not 40001.
    NoRetryAfterAcceptance => ABORTS,
    /// A lost answer leads to a cancellation, not to 40001.
    CancelAfterLostAnswer => ABORTS,
    /// The journal refuses a request that arrives after its cancellation.
    CancellationExcludes => ABORTS,
    /// A session aborts only when its site has applied the cancellation.
    WaitForCancellation => ABORTS,
    /// Each site draws its own numbers from a sequence.
    StripeSequences => SEQUENCES,
    /// The site's log is durable before a request leaves.
    FlushBeforeRequest => SEQUENCES,
    /// A change of the schema conflicts with all concurrent commits.
    SchemaConflictsWithAll => APPLIERS,
    /// DDL first gets a fence.
    Fence => PROGRESS,
    /// The applier renews the fences of its site.
    RenewFence => PROGRESS,
    /// Fences and reservations end by themselves.
    LeasesExpire => PROGRESS,
    /// A session that keeps losing reserves its keys.
    Reservations => PROGRESS,
}

#[test]
fn every_removed_rule_is_found() {
    let mut missed = Vec::new();
    println!("\n| without | checker | seeds |");
    for &(rule, checker) in RULES {
        let is_found = |seed: &u64| match try_seed(|| World::new(*seed, Some(rule)).run()) {
            Ok(_) => false,
            Err(violation) => violation.checker == checker,
        };
        let Some(seed) = (1..=MAX_SEEDS).find(is_found) else {
            missed.push(rule);
            continue;
        };
        println!("| {rule:?} | {checker} | {seed} |");
        assert!(
            try_seed(|| World::new(seed, None).run()).is_ok(),
            "seed {seed} also fails with all rules"
        );
    }
    assert_eq!(missed, []);
}
