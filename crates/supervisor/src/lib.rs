//! Starts and stops the computes of databases, and serves the API and the console.
//!
//! ```text
//!  http ──▶ service ──▶ decide      which computes should exist, and how volumes grow; no I/O
//!              ├──────▶ driver      agents and their servers: `processes`, those of `peers` in other regions, or the operator's pods
//!              ├──────▶ volumes     the storage nodes, which also keep each database's record
//!              └──────▶ keys        passwords, certificates, tokens
//! ```
//!
//! The supervisor never forces a takeover, so none of its mistakes can lose a commit.

mod command_line;
pub mod decide;
pub mod driver;
pub mod http;
pub mod keys;
mod lifecycle;
mod peers;
pub mod processes;
pub mod record;
pub mod service;
mod startup;
pub mod volumes;

pub use command_line::{
    GrowAfter, STACK_BYTES, main, parse_lifetime, parse_region, parse_share_size, prepare_process,
};
