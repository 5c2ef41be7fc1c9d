//! Everything that a release offered stays, and its SQL objects can be updated.
//!
//! `tests/releases/COMMIT/interface.txt` lists the interface of a release, one item per line. The suite derives the same
//! listing from today's build, and reports each released line that is missing.
//!
//! To record a release, set `PG_QUORUM_TEST_WRITE_INTERFACE` to the absolute path of its listing.
//! `PG_QUORUM_TEST_INTERFACE_OF` names another built checkout to list instead of this one.

mod build;
mod catalogs;
mod command_lines;
mod databases;
mod json;
mod listing;
mod metrics;
mod releases;
mod sql_update;
mod wire;
