//! A monotonic clock that may stand still, run at a wrong speed, and jump ahead.

use std::time::Duration;

/// The reading at the start. Programs subtract from it.
const UPTIME: Duration = Duration::from_hours(100);

#[derive(Clone, Copy)]
pub struct Clock {
    set_at: Duration,
    set_to: Duration,
    speed_percent: u32,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock {
            set_at: Duration::ZERO,
            set_to: UPTIME,
            speed_percent: 100,
        }
    }
}

impl Clock {
    pub fn read(&self, now: Duration) -> Duration {
        self.set_to + (now - self.set_at) * self.speed_percent / 100
    }

    /// Returns the true time at which the clock has reached `reading`, or `None` if it never does.
    pub fn reaches(&self, reading: Duration, now: Duration) -> Option<Duration> {
        let rest = reading.saturating_sub(self.read(now));
        if rest.is_zero() {
            return Some(now);
        }
        let rounded_up = rest.checked_mul(100)?.checked_div(self.speed_percent)? + Duration::from_nanos(1);
        now.checked_add(rounded_up)
    }

    pub fn adjust(&mut self, now: Duration, jump: Duration, speed_percent: u32) {
        *self = Clock {
            set_at: now,
            set_to: self.read(now) + jump,
            speed_percent,
        };
    }
}
