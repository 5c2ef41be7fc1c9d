//! Lets the store give back the space of deleted images. This has its own thread, so that rounds never wait for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::coalesce::pause_for_attach;
use super::duty_cycle::{Activity, DutyCycle};
use crate::derived::engine::{BackgroundWork, Engine};
use crate::derived::store::{StoreError, is_store};

/// How often to check whether deleted images take too much space, besides after each round.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait after that space could not be freed.
const RETRY_PAUSE: Duration = Duration::from_secs(600);
/// How deep a segment's directory has its snapshots, as in `backtrack/NAME/STORE`.
const SNAPSHOT_DEPTH: usize = 3;

/// Runs the reclaiming thread until the engine is stopped.
pub fn run(engine: &Arc<Engine>) {
    let (activity, clock) = (Activity::default(), &engine.settings.clock);
    while !engine.is_stopping() {
        pause_for_attach(engine);
        let mut duty_cycle = DutyCycle::begin(engine, &activity);
        match step(engine, &mut || duty_cycle.rest_if_due()) {
            Ok(has_progressed) => {
                engine.clear_failure(BackgroundWork::Reclaiming);
                match (has_progressed, clock.is_idle()) {
                    (true, _) => clock.note_activity(),
                    (false, false) => engine.wait_for_round(INTERVAL),
                    (false, true) => engine.wait_for_round(INTERVAL.max(clock.idle_settings().interval)),
                }
            }
            Err(error) => {
                engine.set_failure(BackgroundWork::Reclaiming, &error.into());
                engine.wait_for_round(RETRY_PAUSE);
            }
        }
    }
}

/// Returns whether another step is due.
pub fn step(engine: &Engine, rest: &mut dyn FnMut()) -> Result<bool, StoreError> {
    let snapshots = || stores_below(engine.settings.siblings.own_directory(), SNAPSHOT_DEPTH);
    engine.store.reclaim_space_beside(&snapshots, rest)
}

fn stores_below(directory: &Path, depth: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let stores = folders.flat_map(|folder| match folder.path() {
        path if is_store(&path) => vec![path],
        path if depth > 1 => stores_below(&path, depth - 1),
        _ => Vec::new(),
    });
    stores.collect()
}
