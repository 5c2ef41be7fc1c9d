//! `quorumctl`: shows the state of the volume and its nodes, creates computes and orders failovers.
//!
//! Every command prints text for people or, with `--json`, one JSON value for scripts. Errors go to standard error and
//! say what to do. The exit status is 0 for success, 1 after a failure, and 2 for an invalid command line.

mod command_line;
mod commands;
mod invocation;
mod known_nodes;
mod output;

pub use command_line::main;
pub use operations::{authority, regions};
