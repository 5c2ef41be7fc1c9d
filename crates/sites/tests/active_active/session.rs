//! A client and its session, from a transaction's first statement to its end. [`Commit`] decides after the request has left.

use std::collections::VecDeque;
use std::time::Duration;

use sites::{
    Action, Answer, Commit, Contender, Observed, Outcome, Position, Proposal, Refusal, Request, Token,
};
use testkit::history::{self, Outcome as Reported};

use crate::context::{Call, Context, SITES, Stage};
use crate::mutations::Rule;
use crate::site::{Failure, HOT_ROW, Site};
use crate::workload::{self, CONCURRENT_UPDATE, Execution, Statement, Step};

/// How long to wait for the journal or a turn.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a lock. This also ends deadlocks.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Default)]
enum Phase {
    #[default]
    Running,
    /// Waits until the site's log is durable up to here.
    Flushing(u64),
    Submitted(Commit),
}

#[derive(Default)]
struct Transaction {
    steps: VecDeque<Step>,
    /// When the current step or phase began.
    waits_since: Duration,
    phase: Phase,
    execution: Execution,
    call: Option<Call>,
    base: Option<Position>,
    /// When it began, unless it has a local snapshot.
    began: Option<Duration>,
    has_lost_an_answer: bool,
}

/// What the client is told, and the name under which that is counted.
type End = (Reported, &'static str);

pub struct Session {
    /// The first session of the farthest site has special tasks after the faults.
    is_special: bool,
    contender: Contender,
    transaction: Option<Transaction>,
    /// The stage in which its last transaction began, and the steps to repeat in that stage.
    task: (Stage, Vec<Step>),
    /// The last stage in which it has begun and committed a write.
    pub served_in: Stage,
}

fn new_contender(context: &mut Context) -> Contender {
    Contender {
        session: context.unique_number().into(),
        losses: 0,
    }
}

impl Session {
    pub fn new(site: usize, index: usize, context: &mut Context) -> Session {
        Session {
            is_special: (site, index) == (SITES - 1, 0),
            contender: new_contender(context),
            transaction: None,
            task: (Stage::Faults, Vec::new()),
            served_in: Stage::Faults,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.transaction.is_none()
    }

    pub fn step(&mut self, site: &mut Site, context: &mut Context) {
        let Some(transaction) = &mut self.transaction else {
            let is_admitted = site.has_caught_up || !context.keeps(Rule::CatchUpAtStart);
            if is_admitted && context.stage != Stage::Drain && context.random.chance(30) {
                self.begin(site, context);
            }
            return;
        };
        let token = transaction.execution.work.token;
        let end = match transaction.phase {
            Phase::Submitted(_) => {
                let outcome = transaction.await_outcome(site, context);
                outcome.map(|outcome| self.conclude(outcome, site, context))
            }
            _ if site.losers.contains(&token) => Some((Reported::Aborted, "blockers rolled back")),
            Phase::Running => transaction.run_step(site, context),
            Phase::Flushing(end) => {
                if site.durable.log_end >= end || !context.keeps(Rule::FlushBeforeRequest) {
                    transaction.submit(self.contender, site, context);
                }
                None
            }
        };
        if let Some(end) = end {
            self.contender.losses += u32::from(site.losers.contains(&token));
            if site.fences.contains(&token) && !matches!(end.0, Reported::Committed(_)) {
                context.send(site.number, &Request::Cancel(token));
            }
            self.finish(end, site, context);
        }
    }

    /// Ends the session's process at any point. It lifts no fence.
    pub fn kill(&mut self, site: &mut Site, context: &mut Context) {
        self.finish((Reported::Unknown, "killed in a transaction"), site, context);
        self.contender = new_contender(context);
    }

    fn begin(&mut self, site: &Site, context: &mut Context) {
        let is_new_stage = self.task.0 != context.stage;
        let steps = match context.stage {
            Stage::Faults => workload::random_steps(context),
            Stage::Migration if self.is_special && is_new_stage => workload::slow_migration(context),
            Stage::Migration if self.is_special => self.task.1.clone(),
            _ => vec![Step::Run(Statement::Touch(HOT_ROW))],
        };
        let mut transaction = Transaction {
            steps: steps.clone().into(),
            waits_since: context.now,
            ..Transaction::default()
        };
        self.task = (context.stage, steps);
        if context.stage == Stage::HotRow && self.is_special && is_new_stage {
            transaction.steps.push_back(Step::Sleep(Duration::MAX));
        }
        if context.random.chance(50) {
            transaction.began = Some(context.now);
            if context.keeps(Rule::CatchUpAtBegin) {
                transaction.steps.push_front(Step::CatchUp);
            }
        }
        transaction.execution.work.token = Token(context.unique_number().into());
        context.trace((transaction.execution.work.token, site.number, &transaction.steps));
        context.checkers.check_admission(site);
        self.transaction = Some(transaction);
    }

    fn conclude(&mut self, outcome: Outcome, site: &mut Site, context: &mut Context) -> End {
        let transaction = self.transaction.as_ref().expect("it has an outcome");
        let committed = Reported::Committed(context.now);
        match outcome {
            Outcome::Commit(position) => {
                site.commit(&transaction.execution.work, position, context);
                context.checkers.acknowledged[site.number] = position;
                (self.contender.losses, self.served_in) = (0, self.task.0);
                match transaction.has_lost_an_answer {
                    true => (committed, "committed after a lost answer"),
                    false if transaction.execution.writes.changes_schema() => (committed, "schema changes"),
                    false => (committed, "committed"),
                }
            }
            Outcome::Refused(refusal) => {
                self.contender.losses += u32::from(refusal.is_loss());
                let event = match refusal {
                    Refusal::Conflict => "refused: conflict",
                    Refusal::Fenced => "refused: fenced",
                    Refusal::Reserved => "refused: reserved",
                    Refusal::Outdated => "refused: outdated",
                };
                (Reported::Aborted, event)
            }
            Outcome::Canceled => (Reported::Aborted, "canceled"),
            Outcome::Abandon { is_accepted } => {
                self.contender = new_contender(context);
                match is_accepted {
                    true if context.keeps(Rule::NoRetryAfterAcceptance) => {
                        (committed, "abandoned after acceptance")
                    }
                    true => (Reported::Aborted, "abandoned after acceptance"),
                    false => (Reported::Unknown, "abandoned in doubt"),
                }
            }
        }
    }

    fn finish(&mut self, (outcome, event): End, site: &mut Site, context: &mut Context) {
        let Some(Transaction { execution, began, .. }) = self.transaction.take() else {
            return;
        };
        let token = execution.work.token;
        context.trace((token, outcome));
        context.count(event);
        if site.submitted.contains(&token) {
            context.checkers.reported.push((token, outcome));
        }
        if !execution.operations.is_empty() {
            context.checkers.history.push(history::Transaction {
                operations: execution.operations,
                outcome,
                began,
            });
        }
        site.release(token);
    }
}

impl Transaction {
    fn run_step(&mut self, site: &mut Site, context: &mut Context) -> Option<End> {
        let (token, waited) = (self.execution.work.token, context.now - self.waits_since);
        let Some(step) = self.steps.front().copied() else {
            if self.execution.writes.is_empty() {
                return Some((Reported::Committed(context.now), "committed without writes"));
            }
            self.base.get_or_insert(site.applied);
            self.phase = Phase::Flushing(site.current.log_end);
            return None;
        };
        let is_done = match step {
            Step::Sleep(duration) => waited >= duration,
            Step::Run(statement) => match self.execution.run(statement, site, context) {
                Ok(()) => true,
                Err(Failure::Blocked(_)) if waited < LOCK_TIMEOUT => false,
                Err(Failure::Blocked(_)) => return Some((Reported::Aborted, "lock timeouts")),
                Err(Failure::Invalid(CONCURRENT_UPDATE)) => {
                    return Some((Reported::Aborted, "local conflicts"));
                }
                Err(Failure::Invalid(_)) => return Some((Reported::Aborted, "constraint errors")),
            },
            Step::CatchUp | Step::Fence => {
                let request = if step == Step::Fence {
                    Request::Fence(token)
                } else {
                    Request::Latest
                };
                site.fences.extend((step == Step::Fence).then_some(token));
                match self
                    .call
                    .get_or_insert_with(|| context.send(site.number, &request))
                    .poll(context.now)
                {
                    Some(Some(Answer::Accepted(position))) if site.applied >= position => {
                        self.base = (step == Step::Fence).then_some(site.applied);
                        true
                    }
                    None | Some(Some(Answer::Accepted(_))) if waited < TIMEOUT => false,
                    _ => return Some((Reported::Aborted, "failed to catch up")),
                }
            }
        };
        if is_done {
            self.steps.pop_front();
            (self.call, self.waits_since) = (None, context.now);
        }
        None
    }

    fn submit(&mut self, contender: Contender, site: &mut Site, context: &mut Context) {
        let Execution { work, writes, .. } = &self.execution;
        let proposal = Proposal {
            token: work.token,
            base: self.base.expect("it is set before the flush"),
            changes_schema: writes.changes_schema(),
            contender,
            keys: writes.keys(),
            changes: writes.changes(),
        };
        site.submitted.insert(work.token);
        self.call = Some(context.send(site.number, &Request::Commit(proposal)));
        (self.phase, self.waits_since) = (Phase::Submitted(Commit::default()), context.now);
    }

    fn await_outcome(&mut self, site: &Site, context: &mut Context) -> Option<Outcome> {
        let (token, Phase::Submitted(commit)) = (self.execution.work.token, &mut self.phase) else {
            return None;
        };
        if let Some(answer) = self.call.as_ref().and_then(|call| call.poll(context.now)) {
            self.call = None;
            self.has_lost_an_answer |= answer.is_none();
            match answer {
                None if !context.keeps(Rule::CancelAfterLostAnswer) => return Some(Outcome::Canceled),
                Some(Answer::Accepted(position))
                    if !context.keeps(Rule::WaitForTurn) && !self.has_lost_an_answer =>
                {
                    return Some(Outcome::Commit(position));
                }
                _ => commit.on_answer(answer),
            }
        }
        let observed = Observed {
            turn: site
                .turn
                .filter(|(holder, _)| *holder == token)
                .map(|(_, position)| position),
            applied: if context.keeps(Rule::WaitForCancellation) {
                site.applied
            } else {
                Position(u64::MAX)
            },
            is_blocking: site.losers.contains(&token),
            must_end: context.now - self.waits_since >= TIMEOUT,
        };
        match commit.next(observed) {
            Action::Wait => {}
            Action::SendCancel => self.call = Some(context.send(site.number, &Request::Cancel(token))),
            Action::End(outcome) => return Some(outcome),
        }
        None
    }
}
