//! One run: three sites and their journal, first under faults and then without.

use std::time::Duration;

use sites::{FENCE_LEASE, Request};
use testkit::seeds::violation;

use crate::applier::Applier;
use crate::checkers::PROGRESS;
use crate::context::{Context, Counts, MAX_DELAY, SITES, Stage, TICK};
use crate::journal::Journal;
use crate::mutations::Rule;
use crate::session::Session;
use crate::site::Site;

const SESSIONS_PER_SITE: usize = 3;
const FAULTS_END: Duration = Duration::from_secs(10);
/// How long a stage may take. A killed session's fence and a slow migration each take over ten seconds.
const STAGE_LIMIT: Duration = Duration::from_secs(60);

struct Server {
    site: Site,
    applier: Applier,
    sessions: Vec<Session>,
    /// Its applier does nothing until then.
    stalled_until: Duration,
}

pub struct World {
    context: Context,
    journal: Journal,
    servers: Vec<Server>,
    /// The mean number of ticks between two faults.
    fault_interval: usize,
}

impl World {
    pub fn new(seed: u64, removed: Option<Rule>) -> World {
        let mut context = Context::new(seed, removed);
        let server = |number| Server {
            site: Site::new(number),
            applier: Applier::default(),
            sessions: (0..SESSIONS_PER_SITE)
                .map(|index| Session::new(number, index, &mut context))
                .collect(),
            stalled_until: Duration::ZERO,
        };
        World {
            servers: (0..SITES).map(server).collect(),
            journal: Journal::default(),
            fault_interval: context.random.pick(&[30, 100, 400]),
            context,
        }
    }

    pub fn run(mut self) -> Counts {
        for stage in [Stage::Faults, Stage::HotRow, Stage::Migration, Stage::Drain] {
            self.context.stage = stage;
            self.context.trace(stage);
            let deadline = self.context.now + STAGE_LIMIT;
            while !self.has_reached_goal() {
                if self.context.now >= deadline {
                    violation(PROGRESS, format!("the stage {stage:?} does not end"));
                }
                self.tick();
            }
        }
        let Context { checkers, now, .. } = &mut self.context;
        checkers.check_log(&self.journal.log);
        checkers.check_history(&self.servers[0].site.current.rows, *now + TICK);
        self.context.counts
    }

    fn has_reached_goal(&self) -> bool {
        let mut sessions = self.servers.iter().flat_map(|server| &server.sessions);
        match self.context.stage {
            Stage::Faults => self.context.now >= FAULTS_END,
            Stage::HotRow => sessions.all(|session| session.served_in == Stage::HotRow),
            Stage::Migration => self.servers[SITES - 1].sessions[0].served_in == Stage::Migration,
            Stage::Drain => {
                sessions.all(Session::is_idle)
                    && self.context.requests.is_empty()
                    && self
                        .servers
                        .iter()
                        .all(|server| server.site.applied == self.journal.end())
            }
        }
    }

    fn tick(&mut self) {
        self.context.now += TICK;
        if self.context.stage == Stage::Faults && self.context.random.below(self.fault_interval) == 0 {
            self.inject_fault();
        }
        let context = &mut self.context;
        self.journal.step(context);
        for Server {
            site,
            applier,
            sessions,
            stalled_until,
        } in &mut self.servers
        {
            if context.random.chance(40) {
                site.flush();
            }
            // The applier has a place among the sessions, and each of them may miss its step.
            let first = context.random.below(SESSIONS_PER_SITE + 1);
            for process in (0..=SESSIONS_PER_SITE).map(|offset| (first + offset) % (SESSIONS_PER_SITE + 1)) {
                match sessions.get_mut(process) {
                    _ if context.random.chance(20) => {}
                    Some(session) => session.step(site, context),
                    None if context.now < *stalled_until => {}
                    None => applier.step(site, &mut self.journal, context),
                }
            }
        }
    }

    fn inject_fault(&mut self) {
        let context = &mut self.context;
        let Server {
            site,
            applier,
            sessions,
            stalled_until,
        } = &mut self.servers[context.random.below(SITES)];
        let until = context.now + context.random.up_to(MAX_DELAY);
        context.trace(("fault near site", site.number));
        match context.random.below(14) {
            0..3 => sessions[context.random.below(SESSIONS_PER_SITE)].kill(site, context),
            3..6 => {
                context.count("site crashes");
                sessions
                    .iter_mut()
                    .for_each(|session| session.kill(site, context));
                site.crash(context);
                applier.restart(site);
            }
            6..8 => {
                context.count("journal crashes");
                self.journal.crash(context);
            }
            8 => {
                context.count("links cut");
                context.cut_until[site.number] = until;
            }
            9 => {
                context.count("applier stalls");
                *stalled_until = until;
            }
            10 => {
                context.count("applier crashes");
                applier.restart(site);
            }
            11..13 => {
                context.count("leases ended early");
                self.journal.clock_lead += FENCE_LEASE;
            }
            _ => drop(context.send(site.number, &Request::Verify)),
        }
    }
}
