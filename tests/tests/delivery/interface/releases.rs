//! Compares a build with the listings of the releases, and with the reference in the manual.

use std::env::var_os;
use std::path::PathBuf;

use deployment::{Release, workspace_root};

use super::build::Build;
use super::listing::Listing;
use super::reference::Page;
use super::survey::{Survey, script_line};

/// The only release that has lost anything: `withdrawn.txt` has the lines that the next one no longer offered.
const FIRST: Release = Release::FIRST;

/// Returns the earlier of the two scripts that were released as 0.1.0.
pub fn first_script() -> PathBuf {
    FIRST.fixtures().join("pg_quorum--0.1.0.sql")
}

fn listing_of(release: Release) -> Listing {
    Listing::read(&release.fixtures().join("interface.txt"))
}

#[test]
fn everything_released_is_still_there_and_the_reference_is_current() {
    let checkout = var_os("PG_QUORUM_TEST_INTERFACE_OF").map(PathBuf::from);
    let today = Survey::of(&checkout.clone().map_or_else(Build::current, Build::of_checkout));
    if let Some(path) = var_os("PG_QUORUM_TEST_WRITE_INTERFACE") {
        today.listing.write(path.as_ref());
    }
    let mut problems = Vec::new();
    if checkout.is_none() {
        if var_os("PG_QUORUM_TEST_WRITE_REFERENCE").is_some_and(|value| value == "1") {
            today.pages.iter().for_each(Page::write);
        }
        problems.extend(today.pages.iter().filter_map(|page| page.check().err()));
    }
    let withdrawn = Listing::read(&FIRST.fixtures().join("withdrawn.txt"));
    for &release in Release::RECORDED {
        for line in today.listing.breaks(&listing_of(release)) {
            if release != FIRST || !withdrawn.offers(line) {
                problems.push(format!(
                    "missing, changed or newly required since {}: {line}",
                    release.commit
                ));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn no_released_script_was_edited() {
    for &release in Release::RECORDED {
        let directory = if release == FIRST {
            FIRST.fixtures()
        } else {
            workspace_root().join("sql")
        };
        let released = listing_of(release);
        let scripts = Vec::from_iter(
            released
                .lines()
                .filter_map(|line| line.strip_prefix("sql script ")?.split_once(':')),
        );
        assert!(!scripts.is_empty(), "{} lists no script", release.commit);
        for (name, _) in scripts {
            assert!(
                released.offers(&script_line(&directory.join(name))),
                "{name} was edited after {}: write an update script instead",
                release.commit
            );
        }
    }
}
