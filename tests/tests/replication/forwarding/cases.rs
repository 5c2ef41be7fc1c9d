//! Cases that share one cluster. One that fails does not keep the others from running.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::forwarding::rig::Rig;

/// Runs functions that take a [`Rig`], each with an empty schema `public`, on one new cluster.
macro_rules! run_cases {
    ($cluster:literal, $($case:ident),+ $(,)?) => {
        $crate::forwarding::cases::run($cluster, &[$((stringify!($case), $case)),+])
    };
}
pub(super) use run_cases;

type Case = (&'static str, fn(&Rig));

pub fn run(cluster: &str, cases: &[Case]) {
    let rig = Rig::start(cluster, &[0]);
    let mut failed: Vec<&str> = Vec::new();
    for (name, case) in cases.iter().filter(|(name, _)| is_chosen(name)) {
        rig.clear();
        let has_passed = catch_unwind(AssertUnwindSafe(|| case(&rig))).is_ok();
        println!("case {name}: {}", if has_passed { "passed" } else { "FAILED" });
        failed.extend((!has_passed).then_some(*name));
    }
    assert!(failed.is_empty(), "failed cases: {failed:?}");
}

/// Whether `PG_QUORUM_TEST_CASE` is unset, or part of the name.
pub fn is_chosen(name: &str) -> bool {
    name.contains(&std::env::var("PG_QUORUM_TEST_CASE").unwrap_or_default())
}
