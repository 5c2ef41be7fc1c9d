//! A clock that reads the same in every process of the server.

use std::time::Duration;

/// A point in time of a monotonic clock, in hundredths of a second. It wraps after 497 days. It serves to distinguish
/// chunks in use, so it is finer than the time in which all of them are touched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tick(pub u32);

impl Tick {
    pub const PER_SECOND: u32 = 100;

    /// Returns the ticks since `earlier`, or a huge number if `earlier` is later.
    pub fn since(self, earlier: Tick) -> u32 {
        self.0.wrapping_sub(earlier.0)
    }

    /// Returns the point that is `duration` before this one.
    pub fn before(self, duration: Duration) -> Tick {
        let ticks = duration.as_millis() * u128::from(Tick::PER_SECOND) / 1000;
        Tick(self.0.wrapping_sub(ticks as u32))
    }
}

/// The current time of the machine's coarse monotonic clock (accurate to a few milliseconds), which costs no system
/// call.
pub fn tick() -> Tick {
    let mut now = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: a valid place for the result; the clock exists on every Linux.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut now) };
    let per_second = i64::from(Tick::PER_SECOND);
    let ticks = now.tv_sec * per_second + now.tv_nsec / (1_000_000_000 / per_second);
    Tick(ticks as u32) // wraps, as a Tick may
}
