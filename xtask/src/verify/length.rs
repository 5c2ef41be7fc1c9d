//! The three lengths of a run, and what the short one leaves out.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use deployment::capture;

/// How much of a suite runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// For a run of all suites: every kind of fault, without [`LONG_TESTS`] and the modules named `long`.
    Short,
    /// For suites that are named: every test.
    Normal,
    /// Every test, with every round and every subset.
    Full,
}

/// Tests that take much CPU time, by suite. The comments name what a short run has of the same kind.
const LONG_TESTS: [(&str, &str); 14] = [
    // The other tests of these modules.
    (
        "archive",
        "clones::an_idle_volume_is_cloned_at_a_time_after_its_last_commit_without_backtracking",
    ),
    (
        "machine",
        "full_node_disks::what_frees_space_gets_through_on_full_nodes_and_the_space_comes_back",
    ),
    (
        "replica_faults",
        "fitness::a_replica_that_would_strand_the_others_is_the_last_choice",
    ),
    (
        "replica_faults",
        "fitness::a_stopped_writer_is_not_locked_out_by_a_replica_on_loopback",
    ),
    (
        "replica_faults",
        "foreign_log::an_exports_log_from_a_stock_standby_is_not_replayed",
    ),
    (
        "replica_faults",
        "giving_way::a_frozen_postmaster_and_a_stop_that_hangs_end_in_failovers",
    ),
    // The unit tests of long histories.
    ("many_starts", "the_history_of_an_idle_volume_stays_short"),
    // PostgreSQL's tests with a tiny cache.
    ("regress", "postgresqls_own_tests_pass"),
    ("cache", "dropping_all_the_time_changes_nothing"),
    // The other tests of full disks in both suites.
    (
        "corners",
        "full_disk::the_cache_gives_way_to_log_and_temporary_files",
    ),
    (
        "machine",
        "lost_writes::a_server_starts_on_a_disk_that_its_cache_has_filled",
    ),
    // The wraparound at four billion.
    (
        "corners",
        "wraparound::transaction_numbers_pass_two_billion_on_an_imported_cluster",
    ),
    // The suite `chaos`.
    (
        "healing",
        "all_six_nodes_are_replaced_under_load_with_a_replica_and_a_slot",
    ),
    // Fast stops after bulk loads, and without a quorum.
    (
        "shutdown",
        "a_fast_stop_while_the_writing_of_wal_is_held_back_ends",
    ),
];
/// The number of seeds of the suite `sim` in a short run.
const SHORT_SEEDS: &str = "200";

impl Length {
    /// Returns the flags that leave out the modules named `long` of a test program. [`Length::pass_to`] makes them exact.
    pub fn skipped_modules(self, program: &Path) -> Result<Vec<String>> {
        if self != Length::Short {
            return Ok(Vec::new());
        }
        Ok(skip_long(&capture(Command::new(program).arg("--list"))?))
    }

    /// Passes the length to a suite's test program.
    pub fn pass_to(self, suite: &str, test: &mut Command) {
        match self {
            Length::Short => {
                let long = LONG_TESTS.iter().filter(|(of, _)| *of == suite);
                test.args(long.map(|(_, name)| format!("--skip={name}")))
                    .arg("--exact")
                    .env("PG_QUORUM_TEST_SHARE", "1")
                    .env("PG_QUORUM_TEST_SEEDS", SHORT_SEEDS);
            }
            Length::Normal => {}
            Length::Full => {
                test.env("PG_QUORUM_TEST_FULL", "1");
            }
        }
    }
}

fn skip_long(listing: &str) -> Vec<String> {
    let names = listing.lines().filter_map(|line| line.strip_suffix(": test"));
    let long = names.filter(|name| name.starts_with("long::") || name.contains("::long::"));
    long.map(|name| format!("--skip={name}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_modules_with_exactly_the_name_long_are_skipped() {
        let listing = "long::a: test\nsleep::long::b: test\ntoo_long::c: test\nlong: test\n\n4 tests";
        assert_eq!(skip_long(listing), ["--skip=long::a", "--skip=sleep::long::b"]);
    }
}
