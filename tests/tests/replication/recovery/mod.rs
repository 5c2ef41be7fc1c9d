//! The situations of PostgreSQL's tests of recovery and standbys (src/test/recovery/t, 15.18), with a replica in place of
//! the standby, and those that only a replica has. Numbers in comments are those of the scripts. docs/internals/corner-cases.md
//! lists them all.

mod attach;
mod bad_input;
mod conflicts;
mod files;
mod pair;
mod streaming;
mod takeover;
