//! The supervisor for Kubernetes: see `quorum-operator --help`.
//!
//! ```text
//!  kubectl ──▶ resource ──▶ reconcile ──▶ the supervisor's Service ──▶ pods
//!  HTTP API ──────┘
//! ```
//!
//! `startup` takes the `lease`, lets `cluster` provide the keys and maintain the storage nodes, and then runs the above.
//! `monitoring` serves probes and metrics from the first moment.

mod cluster;
mod lease;
mod monitoring;
mod options;
mod pods;
mod reconcile;
mod request;
mod resource;
mod startup;

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;

use crate::options::Command;

/// glibc's allocator keeps the memory of a burst of work: four times what is in use.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Run(options) => startup::run(*options),
        Command::Crd => std::io::stdout()
            .write_all(resource::definition().as_bytes())
            .map_err(Into::into),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorum-operator: {error:#}");
            ExitCode::FAILURE
        }
    }
}
