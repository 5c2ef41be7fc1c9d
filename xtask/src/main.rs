//! `cargo xtask`: setup, tests, benchmarks and packages.
//!
//! It needs only Rust. On a Debian machine it installs whatever else is missing, and reports that.

mod bench;
mod cluster;
mod fuzz;
mod package;
mod report;
mod setup;
mod verify;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use deployment::{DIST_VARIABLE, cargo_profile};

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    about = "Setup, tests, benchmarks and packages of pg_quorum"
)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Start a PostgreSQL server on six storage nodes, a supervisor and a gateway, creating whatever does not exist yet.
    ///
    /// Also install missing system packages, build the project and install the extension. Example: cargo xtask up --dir
    /// /tmp/demo
    Up(cluster::UpOptions),
    /// Stop all processes of a deployment.
    Down {
        /// Stop the deployment in this directory.
        #[arg(long, default_value_os_t = cluster::default_directory())]
        dir: PathBuf,
        /// Kill only this region of a deployment with --regions 3.
        #[arg(long, value_parser = cluster::REGION_NAMES)]
        region: Option<String>,
    },
    /// Run the checks and tests, or only the named suites.
    ///
    /// Example: cargo xtask test burn --full
    Test(verify::TestOptions),
    /// Run the fuzzers, or only the named ones, each for a while.
    ///
    /// Example: cargo xtask fuzz apply --seconds 600
    Fuzz(fuzz::FuzzOptions),
    /// Run the benchmarks, or only the named ones, and print each figure as a line of JSON.
    ///
    /// Example: cargo xtask bench commit --seconds 10 --json figures.json
    Bench(Box<bench::BenchOptions>),
    /// Print one of the manual's plots as SVG.
    ///
    /// Example: cargo xtask plot figures.json >tpc-b.svg
    Plot {
        /// A file that `cargo xtask bench --json` has written.
        run: PathBuf,
    },
    /// Build Debian packages into target/packages, with a directory for each version of PostgreSQL, and optionally
    /// container images.
    ///
    /// Example: cargo xtask package --postgres 17
    Package(package::PackageOptions),
    /// Run the load for profile-guided optimization. It is a step of that build.
    #[command(hide = true)]
    Train(Box<bench::BenchOptions>),
}

fn main() -> ExitCode {
    match dispatch(Arguments::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(arguments: Arguments) -> Result<ExitCode> {
    match arguments.command {
        // The environment chooses the build, so that the choice reaches every process of the task.
        Task::Package(_) | Task::Bench(_) if cargo_profile() != "dist" => {
            let mut again = Command::new(std::env::current_exe()?);
            Err(again
                .args(std::env::args_os().skip(1))
                .env(DIST_VARIABLE, "1")
                .exec())
            .context("restart xtask")
        }
        Task::Up(options) => cluster::up(&options).map(|()| ExitCode::SUCCESS),
        Task::Down { dir, region } => cluster::down(&dir, region.as_deref()).map(|()| ExitCode::SUCCESS),
        Task::Test(options) => verify::test(&options),
        Task::Plot { run } => {
            print!("{}", bench::bar_chart::plot(&run)?);
            Ok(ExitCode::SUCCESS)
        }
        Task::Fuzz(options) => fuzz::fuzz(&options),
        Task::Package(options) => package::package(&options).map(|()| ExitCode::SUCCESS),
        Task::Train(options) => bench::train(&options).map(|()| ExitCode::SUCCESS),
        Task::Bench(options) => bench::bench(&options).map(|()| ExitCode::SUCCESS),
    }
}
