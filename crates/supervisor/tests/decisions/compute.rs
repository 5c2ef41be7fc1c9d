//! An agent with its server.

use std::time::Duration;

use agent::messages::{Phase, Report, StartAs};
use api::AwakeReason;
use quorum::Monotonic;

#[derive(Clone, Debug)]
pub struct Compute {
    pub state: Report,
    /// The role that it has when it has started.
    pub role: StartAs,
    /// The end of its start or stop.
    pub due: Monotonic,
    pub used_at: Monotonic,
    pub drained_at: Option<Monotonic>,
    pub may_succeed: bool,
    pub is_frozen: bool,
    /// It works, but the supervisor cannot reach it.
    pub is_cut_off: bool,
}

impl Compute {
    pub fn new(role: StartAs, limit: u32, due: Monotonic) -> Compute {
        let limits = match role {
            StartAs::Writer | StartAs::FollowerReplica => [limit; 5],
            StartAs::Replica { limits } => limits,
        };
        Compute {
            state: Report {
                limits,
                ..Report::default()
            },
            role,
            due,
            used_at: due,
            drained_at: None,
            may_succeed: false,
            is_frozen: false,
            is_cut_off: false,
        }
    }

    pub fn is(&self, phase: Phase) -> bool {
        self.state.phase == phase && !self.is_frozen
    }

    pub fn log_in(&mut self, now: Monotonic) {
        (self.state.has_had_login, self.used_at) = (true, now);
    }

    pub fn end(&mut self, problem: Option<&str>) {
        self.state = Report {
            phase: Phase::Ended,
            problem: problem.map(str::to_owned),
            ..Report::default()
        };
        (self.is_frozen, self.is_cut_off) = (false, false);
    }

    pub fn is_idle_for(&self, now: Monotonic, idle: Duration) -> bool {
        self.used_at < now && self.used_at.until(now) >= idle
    }

    pub fn report(&self, now: Monotonic) -> Report {
        if self.is_frozen || self.is_cut_off {
            return Report {
                is_unreachable: self.is_cut_off,
                is_outdated: self.state.is_outdated,
                ..Report::default()
            };
        }
        let reason = || AwakeReason {
            kind: String::new(),
            detail: String::new(),
        };
        Report {
            idle_for: self.used_at.until(now),
            awake_reasons: Vec::from_iter((self.used_at == now).then(reason)),
            is_draining: self.drained_at.is_some(),
            ..self.state.clone()
        }
    }
}
