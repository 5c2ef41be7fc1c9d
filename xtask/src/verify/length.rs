//! The three lengths of a run. `.config/nextest.toml` has the tests of each.

/// The number of seeds of each generated system test in a short run.
const SHORT_SEEDS: &str = "100";

/// How much of a suite runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// For a run of all suites: each feature's main path, and its tests against lost data.
    Short,
    /// For suites that are named: all tests but the modules named `full_length`.
    Normal,
    /// Every test, with every round and every subset.
    Full,
}

impl Length {
    /// Returns the flag that chooses nextest's profile.
    pub fn profile(self) -> &'static str {
        match self {
            Length::Short => "--profile=short",
            Length::Normal => "--profile=default",
            Length::Full => "--profile=full",
        }
    }

    /// Returns the variables that pass the length to tests.
    pub fn environment(self, is_system_test: bool) -> &'static [(&'static str, &'static str)] {
        match self {
            Length::Short if is_system_test => &[
                ("PG_QUORUM_TEST_SHARE", "1"),
                ("PG_QUORUM_TEST_SEEDS", SHORT_SEEDS),
            ],
            Length::Short | Length::Normal => &[],
            Length::Full => &[("PG_QUORUM_TEST_FULL", "1")],
        }
    }
}
