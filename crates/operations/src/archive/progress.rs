//! Reports the progress of a long step, and the time that is left.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::Context;
use crate::text::bytes;

/// The pause between lines is a tenth of the time so far, within these limits.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);

pub struct Progress<'a> {
    context: Context<'a>,
    step: &'static str,
    /// The first report of any bytes. They may be from an earlier attempt, and so do not count for the rate.
    first: Cell<Option<(Instant, u64)>>,
    next_line: Cell<Instant>,
}

impl<'a> Progress<'a> {
    pub fn new(context: Context<'a>, step: &'static str) -> Progress<'a> {
        Progress {
            context,
            step,
            first: Cell::new(None),
            next_line: Cell::new(Instant::now() + MIN_PAUSE),
        }
    }

    pub fn report(&self, done: u64, total: u64) {
        let now = Instant::now();
        let Some((since, before)) = self.first.get() else {
            self.first.set((done > 0).then_some((now, done)));
            return;
        };
        if now < self.next_line.get() || done <= before {
            return;
        }
        let elapsed = since.elapsed();
        // The first few bytes say nothing about the rate.
        if done - before < total / 100 && elapsed < MAX_PAUSE / 3 {
            return;
        }
        self.next_line
            .set(now + (elapsed / 10).clamp(MIN_PAUSE, MAX_PAUSE));
        let seconds = elapsed.as_secs_f64() * total.saturating_sub(done) as f64 / (done - before) as f64;
        let left = if seconds < 120.0 {
            format!("{} s", seconds.ceil())
        } else {
            format!("{:.0} min", seconds / 60.0)
        };
        self.context.progress(format!(
            "{}: {} of {}, about {left} left",
            self.step,
            bytes(done),
            bytes(total)
        ));
    }
}
