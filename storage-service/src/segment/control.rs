//! The control requests Promise, Start, ChangeMembership, Create and Import. They are carried out one at a time, each to its end. These
//! functions block.

use std::io;

use quorum::segment::{
    Command, CreateRequest, Granted, PromiseRequest, SegmentMachine, StartProgress, StartRequest, Step,
};
use quorum::{Monotonic, Refusal, Refused, RequestContext};
use types::{Base, ClusterFacts, Membership};
use wal::WalLayout;

use super::{Segment, effective_history};
use crate::abort::AbortOnPanic;
use crate::disk::is_no_space;

type Answer<T> = Result<T, Box<Refused>>;

impl Segment {
    /// Carries out a Promise.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn promise(&self, request: PromiseRequest) -> Answer<Granted> {
        let node = &self.settings.node;
        let (epoch, owner) = (request.context.epoch, request.owner.clone());
        let answer = self.carry_out(|machine, now| machine.promise(request, now))?;
        tracing::info!(%node, %epoch, "promised to {owner}");
        match answer {
            Some(Command::AnswerPromise(granted)) => Ok(*granted),
            other => unreachable!("a promise was answered with {other:?}"),
        }
    }

    /// Carries out a Start.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn start(&self, request: StartRequest) -> Answer<StartProgress> {
        let node = &self.settings.node;
        let epoch = request.context.epoch;
        let answer = self.carry_out(|machine, now| machine.start(request, now))?;
        let Some(Command::AnswerStart(progress)) = answer else {
            unreachable!("a Start was answered with {answer:?}");
        };
        if progress.cut_bytes > 0 {
            tracing::info!(%node, %epoch, to = %progress.scl, bytes = progress.cut_bytes, "cut the log");
        }
        match progress.started {
            true => tracing::info!(%node, %epoch, scl = %progress.scl, "started the epoch"),
            false => {
                tracing::info!(%node, %epoch, scl = %progress.scl, "will start the epoch when the missing log has come")
            }
        }
        if !progress.started {
            self.catch_up_now.notify_one();
        }
        Ok(progress)
    }

    /// Takes the writer's membership, or its addresses.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn change_membership(&self, context: &RequestContext, membership: &Membership) -> Answer<()> {
        let before = self.membership();
        let answer = self.carry_out(|machine, now| machine.change_membership(context, membership, now));
        if self.membership() != before {
            self.catch_up_now.notify_one();
        }
        answer.map(drop)
    }

    /// Carries out a Create.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn create(&self, request: CreateRequest) -> Answer<()> {
        let volume = request.volume;
        self.carry_out(|machine, now| machine.create(request, now))?;
        tracing::info!(node = %self.settings.node, %volume, "became a member of a volume");
        Ok(())
    }

    /// Begins an import. Returns whether its items are needed: false if this segment already has exactly this base.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn begin_import(&self, context: &RequestContext, base: Base) -> Answer<bool> {
        let mut is_complete = false;
        self.carry_out(|machine, now| {
            let commands = machine.begin_import(context, base, now)?;
            is_complete = commands.is_empty();
            Ok(commands)
        })?;
        tracing::info!(node = %self.settings.node, lsn = %base.lsn, is_complete, "an import begins");
        Ok(!is_complete)
    }

    /// Completes an import. The base must be complete and synced.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn complete_import(&self, context: &RequestContext, base: Base, facts: ClusterFacts) -> Answer<()> {
        self.carry_out(|machine, now| machine.complete_import(context, base, facts, now))?;
        tracing::info!(node = %self.settings.node, lsn = %base.lsn, "the base is complete");
        Ok(())
    }

    /// Renews the writer's lease, because the arrival of an import's items shows that the writer is alive.
    ///
    /// # Errors
    /// The writer has been fenced.
    pub fn renew_lease_by_import(&self, context: &RequestContext) -> Answer<()> {
        let _control = self.control.lock();
        let now = self.now();
        self.state.lock().machine.renew_lease_by_import(context, now)
    }

    /// Passes a request to the machine and executes the resulting commands. Returns the answer that they end with.
    pub(super) fn carry_out(
        &self,
        ask: impl FnOnce(&mut SegmentMachine, Monotonic) -> Step,
    ) -> Answer<Option<Command>> {
        let _abort = AbortOnPanic;
        let _control = self.control.lock();
        let now = self.now();
        let (before, commands, sequence) = {
            let mut guarded = self.lock_when_settled();
            let before = guarded.machine.clone();
            let commands = ask(&mut guarded.machine, now).inspect_err(|refused| {
                tracing::debug!(node = %self.settings.node, reason = ?refused.reason, "refused a request: {refused}");
            })?;
            guarded.in_control = true;
            guarded.sequence += 1;
            (before, commands, guarded.sequence)
        };
        let done = self.execute(commands, sequence);
        let mut guarded = self.lock_and_settle();
        match done {
            Ok(answer) => {
                self.publish(&guarded);
                drop(guarded);
                self.follow_log();
                self.wake_all();
                Ok(answer)
            }
            Err(error) => {
                let message = format!("node {}: {error}", self.settings.node);
                let refused = guarded.machine.refuse(Refusal::NoSpace, now, message);
                match is_no_space(&error) {
                    true => {
                        guarded.machine.take_back(before);
                        drop(guarded);
                        self.follow_log();
                    }
                    false => {
                        self.latch_meta_failure(&mut guarded, &error);
                        drop(guarded);
                    }
                }
                self.wake_all();
                Err(refused)
            }
        }
    }

    /// Executes commands. If the error means that the disk is full, the disk holds what it held before.
    fn execute(&self, commands: Vec<Command>, sequence: u64) -> io::Result<Option<Command>> {
        let mut answer = None;
        for command in commands {
            match command {
                Command::DrainLog => {
                    let scl = self.log.drain();
                    let (commands, sequence) = {
                        let mut guarded = self.state.lock();
                        guarded.sequence += 1;
                        (guarded.machine.log_drained(scl), guarded.sequence)
                    };
                    answer = self.execute(commands, sequence)?;
                }
                Command::Persist(meta) => {
                    self.meta.persist(&meta, sequence)?;
                    self.log.set_history(effective_history(&meta));
                }
                Command::Cut { to } => {
                    self.log.cut(to);
                    if let Some(derived) = self.derived.get() {
                        derived.cut(to);
                    }
                }
                Command::DropBase => {
                    if let Some(derived) = self.derived.get() {
                        derived.discard()?;
                    }
                    self.log.clear().map_err(io::Error::other)?;
                }
                Command::BeginLog { at } => self.begin_log(at)?,
                Command::AnswerPromise(_)
                | Command::AnswerStart(_)
                | Command::AnswerCreate
                | Command::AnswerImport => answer = Some(command),
            }
        }
        Ok(answer)
    }

    fn begin_log(&self, at: types::Lsn) -> io::Result<()> {
        let (layout, history) = self.with_machine(|machine| {
            let meta = machine.meta();
            let layout = meta.base.map(|complete| WalLayout::new(&complete.facts));
            (layout, effective_history(meta))
        });
        let layout = layout.ok_or_else(|| io::Error::other("cannot begin a log without a base"))?;
        self.log.begin_at(at, layout, history)
    }
}
