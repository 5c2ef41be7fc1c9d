//! A segment's handling of requests from writers.

use quorum::segment::{AppendHeader, Command};
use quorum::{Refusal, Refused};
use testkit::seeds::violation;
use types::{Epoch, Lsn};

use crate::log::{Appended, Frame, Record};
use crate::mutations::Rule;
use crate::network::{Reply, Request};
use crate::segment::{Crash, Fate};
use crate::world::{Event, World};

impl World {
    pub fn on_request(&mut self, segment: usize, writer: usize, request: Request) {
        if !self.is_up(self.segments[segment].node) {
            return;
        }
        match self.serve(segment, writer, request) {
            Ok(Some(reply)) => self.reply(segment, writer, reply),
            Ok(None) => {}
            Err(refused) => self.reply(segment, writer, Reply::Refused(refused)),
        }
    }

    pub fn serve(
        &mut self,
        segment: usize,
        writer: usize,
        request: Request,
    ) -> Result<Option<Reply>, Box<Refused>> {
        let now = self.clock_of(segment);
        let is_strict = !self.obeys(Rule::PromiseAcrossMemberships);
        let target = &mut self.segments[segment];
        if target.fate.is_some() {
            return Err(Box::new(Refused::plain(Refusal::NotMember, "")));
        }
        let answer = match request {
            Request::Promise(request) => {
                if is_strict
                    && request.context.membership_version != target.membership().version
                    && target.pages.is_some()
                {
                    return Err(Box::new(Refused::plain(Refusal::Membership, "")));
                }
                let commands = target.machine.promise(request, now)?;
                self.carry_out(segment, commands, Some(Rule::PromiseIsPersisted))
            }
            Request::Start(request) => {
                let commands = target.machine.start(request, now)?;
                let answer = self.carry_out(segment, commands, None);
                self.refuse_if_left_behind(segment)?;
                answer
            }
            Request::ChangeMembership(context, membership) => {
                let commands = target.machine.change_membership(&context, &membership, now)?;
                let done = self.carry_out(segment, commands, Some(Rule::MembershipIsPersisted));
                return Ok(done.ok().map(|_| Reply::MembershipPersisted {
                    version: membership.version,
                }));
            }
            Request::Append {
                header,
                log_end,
                records,
            } => {
                target.machine.learn_log_end(header.epoch, log_end);
                target.machine.append(header, now)?;
                self.refuse_if_left_behind(segment)?;
                return Ok(self.append(segment, writer, header, records));
            }
            Request::Retire(epoch) => {
                self.retire(segment, epoch);
                Ok(None)
            }
        };
        Ok(match answer {
            Ok(Some(Command::AnswerPromise(granted))) => Some(Reply::Promised(granted)),
            Ok(Some(Command::AnswerStart(progress))) => Some(Reply::Started(progress)),
            _ => None,
        })
    }

    fn refuse_if_left_behind(&self, segment: usize) -> Result<(), Box<Refused>> {
        match self.segments[segment].is_left_behind {
            true => Err(Box::new(Refused::plain(Refusal::Damaged, "left behind"))),
            false => Ok(()),
        }
    }

    /// Carries out commands. Nothing is persisted if the rule `persistence` is removed.
    ///
    /// # Errors
    /// The power has failed before one of them, and the node has restarted.
    pub fn carry_out(
        &mut self,
        segment: usize,
        commands: Vec<Command>,
        persistence: Option<Rule>,
    ) -> Result<Option<Command>, Crash> {
        if commands
            .iter()
            .any(|command| matches!(command, Command::Cut { .. }))
        {
            self.count("logs cut");
        }
        let (persists, cuts) = (
            persistence.is_none_or(|rule| self.obeys(rule)),
            self.obeys(Rule::StartCuts),
        );
        let answer = self.segments[segment].execute(commands, &mut |command| match command {
            _ if self.random.chance(self.rates.crash) => Err(Crash),
            Command::Persist(_) => Ok(persists),
            Command::Cut { .. } => Ok(cuts),
            _ => Ok(true),
        });
        match answer {
            Ok(_) => self.check_segment(segment),
            Err(Crash) => self.restart(self.segments[segment].node),
        }
        answer
    }

    /// Returns the reply, unless it has to wait for a sync.
    fn append(
        &mut self,
        segment: usize,
        writer: usize,
        header: AppendHeader,
        records: Vec<Record>,
    ) -> Option<Reply> {
        let target = &mut self.segments[segment];
        if header.has_records {
            match target.log.append(Frame {
                epoch: header.epoch,
                vdl: target.machine.vdl(),
                records,
            }) {
                Appended::Queued => {
                    self.begin_sync(segment, Some(writer));
                    return None;
                }
                Appended::Known | Appended::Gap => {}
                Appended::Malformed => violation(
                    "right log",
                    format!("writer {writer} cannot continue segment {segment}"),
                ),
            }
        }
        Some(self.append_reply(segment))
    }

    fn append_reply(&self, segment: usize) -> Reply {
        let source = &self.segments[segment];
        let mut ack = source.machine.append_ack();
        if !self.obeys(Rule::SyncBeforeAnswer) {
            ack.scl = source.log.received_end();
        }
        let indexed = if source.pages.is_some() {
            ack.scl
        } else {
            Lsn::INVALID
        };
        Reply::Appended { ack, indexed }
    }

    pub fn begin_sync(&mut self, segment: usize, writer: Option<usize>) {
        let is_slow = self.now < self.nodes[self.segments[segment].node].slow_until;
        let delay = self.random.below(if is_slow { 10_000 } else { 200 });
        self.schedule(delay, Event::Synced { segment, writer });
    }

    pub fn on_synced(&mut self, segment: usize, writer: Option<usize>) {
        if self.is_running(segment) {
            self.segments[segment].sync();
            self.check_segment(segment);
            if let Some(writer) = writer {
                self.reply(segment, writer, self.append_reply(segment));
            }
        }
    }

    fn retire(&mut self, segment: usize, epoch: Epoch) {
        let target = &self.segments[segment];
        if epoch >= target.machine.promised().max(target.membership().stamp)
            || !self.obeys(Rule::OnlyHolderRetires)
        {
            self.segments[segment].fate = Some(Fate::Retired);
            self.count("segments retired");
            self.check_no_member_is_retired();
        }
    }
}
