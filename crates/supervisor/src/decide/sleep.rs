//! When a database goes to sleep, and in which order its computes stop.

use std::time::Duration;

use agent::messages::{Order, Phase};
use quorum::Monotonic;

use super::{Command, Situation, Slot};

/// How long a database stays awake if nobody logs in.
pub const WAKE_WITHOUT_LOGIN: Duration = Duration::from_secs(10);

/// The use of a database since its wake, including that of computes that have ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Idleness {
    pub was_used: bool,
    last_use: Monotonic,
}

impl Idleness {
    pub fn observe(&mut self, situation: &Situation<'_>) {
        let now = situation.now;
        for report in situation.computes.values() {
            self.was_used |= report.has_had_login;
            // The start of a replica is not a use.
            let is_used_replica =
                report.phase == Phase::Replica && (report.has_had_login || !report.awake_reasons.is_empty());
            if report.phase == Phase::Writer || is_used_replica {
                self.last_use = self
                    .last_use
                    .max(Monotonic(now.0.saturating_sub(report.idle_for)));
            }
        }
        if situation.is_wanted {
            self.last_use = now;
        }
    }

    fn required(&self, situation: &Situation<'_>) -> Duration {
        match self.was_used {
            true => Duration::from_millis(situation.policy.sleep_after_ms),
            false => WAKE_WITHOUT_LOGIN,
        }
    }

    /// Returns the time until the sleep, if nothing happens. `None` if the database never sleeps.
    pub fn remaining(&self, situation: &Situation<'_>) -> Option<Duration> {
        (situation.policy.sleep_after_ms > 0)
            .then(|| situation.now.until(self.last_use.after(self.required(situation))))
    }

    /// Returns the next step toward a sleep. The writer stops last, or else a replica would take over.
    pub fn fall_asleep(&self, situation: &Situation<'_>, writer: Option<Slot>) -> Vec<Command> {
        let required = self.required(situation);
        if let Some(writer) = writer
            && situation.computes.len() == 1
        {
            return vec![Command::Order(writer, Order::StopIfIdle(required))];
        }
        let orders = situation.others(writer).filter_map(|(slot, report)| {
            let idle = if report.has_had_login {
                required
            } else {
                Duration::ZERO
            };
            // One that is still starting may get a client at any moment, and cannot count it yet.
            (report.phase == Phase::Replica).then_some(Command::Order(slot, Order::StopIfIdle(idle)))
        });
        orders.collect()
    }
}
