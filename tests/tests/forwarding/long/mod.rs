//! The tests that run only when the suite is named.

mod applications;
mod cases;
mod commits;
mod defaults;
mod isolation;
mod login;
mod refusals;
mod router;
mod sessions;
mod transcripts;
mod traps;
mod wire;
