//! Servers and maintainers that take the volume, and writers that renew their epoch, after `client::take`.

use quorum::QuorumSet;
use quorum::segment::{Granted, StartProgress};
use quorum::writer::{
    Attempt, ChosenLog, HistoryNeed, Obstacle, Takeover, Tenure, Testimony, Verdict, number_to_pass,
    shorten_history, tenure,
};
use testkit::seeds::violation;
use types::{ComputeId, Lsn, Membership, Owner};
use uuid::Uuid;

use crate::log::up_to;
use crate::mutations::Rule;
use crate::volume::{VOLUME, attempt, index_of, indexes, segment_id};
use crate::world::{Event, World};
use crate::writer::{Phase, Writer};

impl World {
    /// Starts a new compute or a maintainer.
    pub fn start_server(&mut self) {
        let (mut membership, above) = self.survey();
        if self.has_faults() && self.random.chance(30) {
            // It has missed some changes, or has met only a segment with a change that was never completed.
            let sent = &self.ledger.memberships;
            membership = sent[sent.len() - 1 - self.random.below(sent.len().min(5))].clone();
        }
        let mut attempt = attempt(1 + self.writers.len(), membership);
        attempt.force = self.has_faults() && self.random.chance(70);
        if self.has_faults() && self.random.chance(20) {
            attempt.owner = Owner::maintainer();
        }
        // Once the faults are over, servers wait for leases. New ones that asked regardless would block each other.
        let has_lease = |index| {
            self.is_running(index)
                && !self.segments[index]
                    .machine
                    .lease_remaining(self.clock_of(index))
                    .is_zero()
        };
        if self.has_faults() || !(0..self.segments.len()).any(has_lease) {
            self.begin_attempt(attempt, above, None);
        }
    }

    /// Returns the highest membership and epoch number on the segments that happen to answer.
    fn survey(&mut self) -> (Membership, u64) {
        let mut found: Vec<usize> = (0..self.segments.len()).collect();
        found.retain(|&index| {
            self.is_running(index)
                && self.reaches(self.writers.len(), self.segments[index].node)
                && !self.random.chance(self.rates.loss)
        });
        let segments = found.iter().map(|&index| &self.segments[index]);
        let highest = segments
            .clone()
            .map(|segment| segment.membership())
            .max_by_key(|known| known.rank());
        (
            highest.unwrap_or(&self.ledger.memberships[0]).clone(),
            number_to_pass(segments.map(|segment| segment.machine.promised().number)).max(1),
        )
    }

    /// Begins the next epoch of a writer that has lost segments to a contender. It goes on writing in the meantime.
    pub fn renew(&mut self, writer: usize) {
        let (mut membership, mut above) = self.survey();
        for earlier in self.writers.iter().filter(|other| other.renews == Some(writer)) {
            if earlier.is_running() {
                return;
            }
            above = above.max(earlier.epoch().number);
        }
        let current = &self.writers[writer];
        if current.membership.rank() > membership.rank() {
            membership.clone_from(&current.membership);
        }
        let (before, held) = (current.attempt.clone(), current.epoch().number);
        match self.judge_tenure(&membership, before.owner.compute, held) {
            Tenure::Unbroken { until } if !before.owner.is_maintainer() => {
                let attempt = Attempt {
                    membership,
                    last_held_epoch: until,
                    force: false,
                    ..before
                };
                self.begin_attempt(attempt, above, Some(writer));
            }
            _ => self.writers[writer].phase = Phase::Over,
        }
    }

    pub fn judge_tenure(&self, membership: &Membership, compute: ComputeId, last_held: u64) -> Tenure {
        tenure(
            &QuorumSet::of(membership),
            compute,
            last_held,
            |segment| match self.is_running(index_of(segment)) {
                true => Testimony::Holder(self.segments[index_of(segment)].machine.meta().holder.as_ref()),
                false => Testimony::Silent,
            },
        )
    }

    fn begin_attempt(&mut self, attempt: Attempt, above: u64, renews: Option<usize>) {
        let unique = match renews {
            Some(renewed) => self.writers[renewed].epoch().writer,
            None => Uuid::from_u64_pair(self.random.bits(), self.writers.len() as u64),
        };
        let takeover = Takeover::new(attempt.clone(), above, unique);
        let mut writer = Writer::new(attempt, takeover, self.now);
        writer.renews = renews;
        writer.certain_at_begin = self.oracle.certain();
        writer.planner.replace_after = Some(self.rates.replace_after);
        self.schedule(0, Event::WriterTimer(self.writers.len()));
        self.writers.push(writer);
    }

    pub fn on_promise(&mut self, writer: usize, segment: usize, mut answer: Result<Granted, Obstacle>) {
        if let Ok(granted) = &mut answer
            && !self.obeys(Rule::HighestMembership)
        {
            granted
                .membership
                .clone_from(&self.writers[writer].attempt.membership);
        }
        let state = &mut self.writers[writer];
        state.takeover.on_promise(segment_id(segment), answer);
        match state.takeover.promise_verdict() {
            Err(error) => violation("nothing lost", error.to_string()),
            Ok(Verdict::Empty) => {
                violation("nothing lost", format!("writer {writer} finds the volume empty"))
            }
            Ok(Verdict::Chosen(log)) => self.start_with(writer, &log),
            Ok(Verdict::Wait) => {}
            Ok(Verdict::NewerMembership(membership)) => {
                state.phase = Phase::Over;
                let attempt = Attempt {
                    membership: *membership,
                    ..state.attempt.clone()
                };
                let (above, renews) = (state.epoch().number, state.renews);
                self.count("newer memberships in promises");
                self.begin_attempt(attempt, above, renews);
            }
            Ok(_) => state.phase = Phase::Over,
        }
    }

    fn start_with(&mut self, writer: usize, chosen: &ChosenLog) {
        // The checker "right log" shows that this is what the chosen segment holds.
        let last = chosen.history.last().expect("a chosen log has a history");
        let log = up_to(self.log_of(last.epoch), chosen.start_lsn).to_vec();
        if let Some(renewed) = self.writers[writer].renews
            && !chosen.is_of(self.writers[renewed].takeover.history().expect("it was held"))
        {
            self.writers[renewed].phase = Phase::Over;
            self.writers[writer].phase = Phase::Over;
            return;
        }
        let chosen = &self.shortened(writer, chosen.clone());
        let state = &mut self.writers[writer];
        state.log = log;
        state
            .takeover
            .start_with_log(chosen)
            .expect("the epoch is above the log's");
        state.phase = Phase::Starting;
        self.ledger.memberships.push(state.membership.clone());
        self.check_choice(writer);
        self.plan_fault(self.rates.ambush);
    }

    /// Keeps as few epochs as the rules permit.
    fn shortened(&mut self, writer: usize, chosen: ChosenLog) -> ChosenLog {
        let needs = indexes(&self.writers[writer].membership)
            .into_iter()
            .map(|index| {
                let segment = &self.segments[index];
                self.is_running(index).then(|| HistoryNeed {
                    history: &segment.machine.meta().history,
                    from: if self.obeys(Rule::HistoryCoversLogs) {
                        segment.log.begin
                    } else {
                        Lsn::MAX
                    },
                    vdl: segment.machine.vdl(),
                })
            });
        let Some(history) = shorten_history(VOLUME, &chosen.history, needs, 1) else {
            return chosen;
        };
        self.count("histories shortened");
        ChosenLog { history, ..chosen }
    }

    pub fn on_start(&mut self, writer: usize, segment: usize, answer: Result<StartProgress, Obstacle>) {
        let state = &mut self.writers[writer];
        state.takeover.on_start(segment_id(segment), answer);
        match state.takeover.start_verdict() {
            Verdict::Held => self.hold(writer),
            Verdict::Wait => {}
            _ => state.phase = Phase::Over,
        }
    }

    fn hold(&mut self, writer: usize) {
        let state = &mut self.writers[writer];
        state.phase = Phase::Held;
        state.marks = state.takeover.watermarks();
        let list: Vec<usize> = state.log.iter().map(|record| record.write).collect();
        if let Err(problem) = self.oracle.read(&list, state.certain_at_begin) {
            violation("client", problem);
        }
        if let Some(renewed) = state.renews {
            self.continue_log(writer, renewed);
        }
        self.count("takeovers");
        if self.writers[writer].membership.is_joint() {
            self.count("takeovers during a change");
        }
        self.note_holder(writer);
        self.acknowledge(writer);
    }

    /// Lets the new epoch continue with everything that the old one has written, durable or not.
    fn continue_log(&mut self, writer: usize, renewed: usize) {
        let [new, old] = self
            .writers
            .get_disjoint_mut([writer, renewed])
            .expect("two writers");
        if !old.log.starts_with(&new.log) {
            violation(
                "right log",
                format!("writer {renewed} renews its epoch with another writer's log"),
            );
        }
        new.phase = std::mem::replace(&mut old.phase, Phase::Over);
        new.log.clone_from(&old.log);
        new.commits = std::mem::take(&mut old.commits);
        self.count("renewals");
    }
}
