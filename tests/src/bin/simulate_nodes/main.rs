//! One run of whole storage nodes and of the client library on simulated machines. The suite `sim` starts it for each seed, and
//! docs/internals/verification.md says what it covers.
//!
//! * `kernel`: threads, clocks, network and disks that a seed determines
//! * `world`: the course of a run, `faults`: what strikes in it, and `shares`: its splits
//! * `regions`: the course of a run with two volumes, which follow each other in turn
//! * `node`, `compute`, `tools`: the processes
//! * `list`: the clients' data as records and pages
//! * `ledger`: what all processes have claimed, and the invariants, and `primaries`: those between two volumes

mod compute;
mod faults;
mod kernel;
mod ledger;
mod list;
mod node;
mod primaries;
mod regions;
mod shares;
mod tools;
mod world;

use std::fmt;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use testkit::Random;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::kernel::{MachineId, Region};
use crate::regions::{Regions, Story};
use crate::shares::{Losses, SharePlan};
use crate::world::World;

/// Prints the run's counts as JSON. Standard error gets each fault, the logs of all processes, and the invariant that is violated.
#[derive(Parser)]
struct Arguments {
    seed: u64,
    /// Let all disks confirm syncs without doing them, which the checkers must find.
    #[arg(long)]
    lying_disks: bool,
    /// Lose a zone and one more node immediately after the import, before any server has run.
    #[arg(long, conflicts_with = "regions")]
    early_loss: bool,
    /// Run two volumes in two regions.
    #[arg(long, value_name = "STORY", conflicts_with = "lying_disks")]
    regions: Option<Story>,
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    kernel::isolate().context("cannot make a user namespace and a mount namespace")?;
    kernel::start(arguments.seed);
    std::panic::set_hook(Box::new(|panic| ledger::fail("no panic", panic)));
    // There is no way to turn the log off: without its use of memory and clocks, a seed would give another run.
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_timer(TimeAndPlace)
        .with_target(false)
        .with_ansi(false)
        .init();

    kernel::mount_empty(world::ROOT.as_ref(), world::DISK_BYTES);
    if let Some(story) = arguments.regions {
        Regions::new(arguments.seed, story).run();
    } else {
        let mut random = Random::new(arguments.seed);
        let shares = match arguments.early_loss {
            true => SharePlan::without_shares(Losses::ZoneAndNode),
            false => SharePlan::draw(&mut random),
        };
        let mut world = World::new(random, Region::East, shares, arguments.lying_disks);
        if arguments.early_loss {
            world.faults.duration = Duration::ZERO;
        }
        world.run();
    }
    let seconds = kernel::now().as_secs();
    ledger::with(|ledger| ledger.add("simulated seconds", seconds));
    let counts = ledger::with(|ledger| ledger.counts.clone());
    println!("{}", serde_json::to_string(&(kernel::digest(), counts))?);
    kernel::end(0)
}

struct TimeAndPlace;

impl FormatTime for TimeAndPlace {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(
            writer,
            "{:10.6} {:9}",
            kernel::now().as_secs_f64(),
            MachineId::current().address()
        )
    }
}
