//! Upgrades from the builds of earlier releases, with the steps of docs/install/releases.md.

mod managed;
mod record;
mod record_managed;
mod rolling;
mod stopped;
mod transaction_state;

use deployment::Release;

/// Returns all releases, or only the commit in `PG_QUORUM_TEST_RELEASE`.
fn releases() -> impl Iterator<Item = Release> {
    let mut releases = Release::RECORDED.to_vec();
    if let Ok(commit) = std::env::var("PG_QUORUM_TEST_RELEASE") {
        releases.retain(|release| release.commit == commit);
        assert!(!releases.is_empty(), "{commit} is not a release");
    }
    releases.into_iter()
}
