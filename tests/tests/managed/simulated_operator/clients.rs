//! The clients that insert rows during a step: in each region, one through the writer's URI and one through the readers'.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use super::ledger::{Attempt, now_ms};
use super::model::{Model, Region};
use super::world::{World, run_until};

const PAUSE: Duration = Duration::from_millis(300);
/// How long the clients run before and after a step's commands.
const MARGIN: Duration = Duration::from_millis(400);

/// No two databases get the same row, so each shows where it was inserted.
static NEXT_ROW: AtomicU64 = AtomicU64::new(1);

#[derive(Clone, Debug)]
pub struct Outcome {
    pub database: String,
    pub row: u64,
    pub attempt: Attempt,
    /// The region whose writer has acknowledged it.
    pub writer: Option<Region>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    outcomes: Mutex<Vec<Outcome>>,
}

pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

/// Starts clients for one database, which wakes it, or for all that are awake.
pub fn start(world: &World, model: &mut Model, only: Option<&str>) -> Clients {
    let (shared, mut threads) = (Arc::new(Shared::default()), Vec::new());
    let is_up = [0, 1].map(|region| model.is_up(region));
    let gateways = world
        .regions
        .each_ref()
        .map(|service| service.gateways[0].address());
    for (name, database) in &mut model.databases {
        let is_in_both = database.is_in_both_regions();
        let is_awake = database.sides.iter().flatten().all(|side| !side.may_sleep);
        if only.map_or(!is_awake, |only| only != name) {
            continue;
        }
        for (region, side) in database.sides.iter_mut().enumerate() {
            let Some(side) = side else { continue };
            side.may_sleep &= !is_up[region];
            let (near, far) = (&gateways[region], &gateways[1 - region]);
            let either = side.access.uri.replace(near, &format!("{near},{far}"));
            let writer = if is_in_both {
                either
            } else {
                side.access.uri.clone()
            };
            for uri in [writer, side.access.reader_uri.clone()] {
                let client = Client {
                    database: name.clone(),
                    uri,
                    psql: world.regions[0].supervisor.binaries.postgres("psql"),
                    eastern_ports: world.regions[0].supervisor.ports.clone(),
                    shared: Arc::clone(&shared),
                };
                threads.push(std::thread::spawn(move || client.run()));
            }
        }
    }
    std::thread::sleep(MARGIN);
    Clients { shared, threads }
}

impl Clients {
    /// Returns the attempts so far. Those that are running count as unknown, and are reported again.
    pub fn so_far(&self) -> Vec<Outcome> {
        self.shared.outcomes.lock().unwrap().clone()
    }

    pub fn finish(mut self) -> Vec<Outcome> {
        std::thread::sleep(MARGIN);
        self.shared.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        self.so_far()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
    }
}

struct Client {
    database: String,
    uri: String,
    psql: std::path::PathBuf,
    eastern_ports: std::ops::RangeInclusive<u16>,
    shared: Arc<Shared>,
}

impl Client {
    fn run(&self) {
        let is_over = || self.shared.is_over.load(Ordering::Relaxed);
        while !is_over() {
            let row = NEXT_ROW.fetch_add(1, Ordering::Relaxed);
            let index = self.begin(row);
            // Two transactions. A client of a replica must see its own write.
            let insert = format!("INSERT INTO ledger VALUES ({row}) RETURNING inet_server_port()");
            let read = format!("SELECT count(*) FROM ledger WHERE id = {row}");
            let mut psql = Command::new(&self.psql);
            psql.args([
                "-XAtqw",
                "-vON_ERROR_STOP=1",
                "-c",
                &insert,
                "-c",
                &read,
                &self.uri,
            ]);
            if let Ok(output) = run_until(&mut psql, is_over) {
                let (port, count) = output.split_once('\n').unwrap();
                assert_eq!(
                    count, "1",
                    "the client of {} does not see its row {row}",
                    self.uri
                );
                let outcome = &mut self.shared.outcomes.lock().unwrap()[index];
                outcome.attempt.confirmed_ms = Some(now_ms());
                outcome.writer = Some(usize::from(!self.eastern_ports.contains(&port.parse().unwrap())));
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn begin(&self, row: u64) -> usize {
        let mut outcomes = self.shared.outcomes.lock().unwrap();
        outcomes.push(Outcome {
            database: self.database.clone(),
            row,
            attempt: Attempt {
                began_ms: now_ms(),
                confirmed_ms: None,
            },
            writer: None,
        });
        outcomes.len() - 1
    }
}
