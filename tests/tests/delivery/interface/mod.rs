//! Everything that a release offered stays, and its SQL objects can be updated.
//!
//! `tests/releases/COMMIT/interface.txt` lists the interface of a release, one item per line. The suite derives the same
//! listing from today's build, and reports each released line that is missing, and each input that has become required.
//!
//! To record a release, set `PG_QUORUM_TEST_WRITE_INTERFACE` to the absolute path of its listing.
//! `PG_QUORUM_TEST_INTERFACE_OF` names another built checkout to list instead of this one.
//!
//! The suite also checks the generated pages in `docs/reference`. `PG_QUORUM_TEST_WRITE_REFERENCE=1` rewrites them.

mod build;
mod catalogs;
mod chart;
mod command_lines;
mod databases;
mod exits;
mod help;
mod json;
mod listing;
mod metrics;
mod openapi;
mod quorumctl;
mod reference;
mod releases;
mod schema;
mod sql_update;
mod survey;
mod volumes;
mod wire;
