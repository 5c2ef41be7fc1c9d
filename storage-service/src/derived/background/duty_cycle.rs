//! Lets background threads give way while records arrive.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use types::Lsn;

use super::coalesce::is_wanted;
use crate::derived::engine::{Counters, Engine};

/// The foreground counts as busy if records arrived less than this long ago.
const BUSY_WITHIN: Duration = Duration::from_millis(100);
/// While the foreground is busy, a thread rests after the first step of building pages that ends this long after its last rest.
const WORK_BETWEEN_RESTS: Duration = Duration::from_micros(500);

/// The last known SCL, and when it last changed.
pub struct Activity(Mutex<(Lsn, Instant)>);

impl Default for Activity {
    fn default() -> Self {
        Activity(Mutex::new((Lsn::INVALID, Instant::now())))
    }
}

impl Activity {
    /// Returns how long ago the last records arrived.
    pub fn quiet_for(&self, engine: &Engine) -> Duration {
        let scl = engine.view.borrow().scl;
        let mut seen = self.0.lock();
        if scl != seen.0 {
            *seen = (scl, Instant::now());
        }
        seen.1.elapsed()
    }

    /// Whether the foreground is busy and the background work can wait.
    pub fn is_busy(&self, engine: &Engine) -> bool {
        if self.quiet_for(engine) >= BUSY_WITHIN {
            return false;
        }
        let applied = engine.state.read().applied;
        let is_short = engine.is_memory_short.load(Ordering::Acquire);
        // Large records need little memory in the index, so memory alone does not limit the log on the disk.
        let is_overdue = engine.persistable().bytes_since(applied) >= engine.settings.overdue_wal_bytes();
        !is_short && !is_wanted(engine, applied) && !is_overdue
    }
}

/// Lets a thread work and rest in turn.
///
/// Whatever its priority, a thread that gets a processor keeps it for a time slice, which is longer than a commit. So it gives the
/// processor up by itself.
pub struct DutyCycle<'a> {
    engine: &'a Engine,
    activity: &'a Activity,
    working_since: Instant,
}

impl<'a> DutyCycle<'a> {
    pub fn begin(engine: &'a Engine, activity: &'a Activity) -> DutyCycle<'a> {
        DutyCycle {
            engine,
            activity,
            working_since: Instant::now(),
        }
    }

    pub fn rest_if_due(&mut self) {
        if self.working_since.elapsed() >= WORK_BETWEEN_RESTS {
            self.rest();
        }
    }

    /// Leaves the machine to the foreground for a while if that is busy.
    pub fn rest(&mut self) {
        let is_busy = self.activity.is_busy(self.engine);
        self.engine.store.set_incremental_writeback(is_busy);
        if is_busy {
            Counters::add(&self.engine.counters.round_rests, 1);
            std::thread::sleep(self.working_since.elapsed() * self.engine.settings.rest_factor);
        }
        self.working_since = Instant::now();
    }
}
