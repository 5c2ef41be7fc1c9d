//! The seeds of the simulations.

use clap::Args;

/// The suites that take seeds.
pub const SIMULATIONS: [&str; 3] = ["sim", "sim_protocol", "sim_supervisor"];

#[derive(Args, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Seeds {
    /// Run the suites `sim`, `sim_protocol` and `sim_supervisor` with this many seeds [default for the first two: 1000;
    /// with --full, 10000 and 100000].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    seeds: Option<u32>,
    /// Begin with this seed, to continue an earlier run [default: 1].
    #[arg(long, value_name = "SEED", requires = "seeds")]
    first_seed: Option<u32>,
    /// Replay this seed in these suites.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u32>,
}

impl Seeds {
    /// Returns the variables that pass the seeds to tests.
    pub fn environment(self) -> impl Iterator<Item = (&'static str, String)> {
        [
            ("PG_QUORUM_TEST_SEEDS", self.seeds),
            ("PG_QUORUM_TEST_FIRST_SEED", self.first_seed),
            ("PG_QUORUM_TEST_SEED", self.seed),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?.to_string())))
    }

    /// Whether a test is left out with these seeds.
    pub fn excludes(self, suite: &str, test: &str) -> bool {
        let has_own_seeds = SIMULATIONS.contains(&suite) && !test.contains("with_any_seed");
        // The simulation of succession takes several times as long for each seed.
        let is_slow = suite == "sim_protocol" && test.starts_with("succession::");
        self.seed.is_some() && has_own_seeds || self.seeds.is_some() && is_slow
    }
}
