//! A simulated segment: the real state machine, and a model of what `storage-service` keeps on disk.

use std::collections::BTreeMap;
use std::time::Duration;

use quorum::Monotonic;
use quorum::segment::{Command, SegmentMachine, SegmentMeta, Step};
use types::{Lsn, Membership, NodeName, SegmentId};

use crate::log::{Log, Record, end_of};
use crate::peers::Peer;

const LEASE: Duration = Duration::from_secs(3);

/// The reason why a segment no longer exists. Its last content stays visible to the checkers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    Lost,
    Retired,
    /// It does not exist for the volume yet.
    Unassigned,
}

/// The power has failed between two commands.
#[derive(Debug)]
pub struct Crash;

pub struct Segment {
    pub node: usize,
    pub machine: SegmentMachine,
    pub log: Log,
    /// The records that the page store contains. `None` without pages.
    pub pages: Option<Vec<Record>>,
    pub fate: Option<Fate>,
    /// Whether its peers keep no log for it, as if it needed more than their limit.
    pub is_given_up: bool,
    pub is_left_behind: bool,
    /// The last answer from each peer.
    pub peers: BTreeMap<usize, Peer>,
    /// The place that was offered to each peer without a log.
    pub offered: BTreeMap<usize, Lsn>,
    disk_meta: SegmentMeta,
}

impl Segment {
    pub fn formatted(id: SegmentId, node: usize) -> Segment {
        let meta = SegmentMeta::formatted(NodeName(String::new()), id);
        Segment {
            node,
            machine: SegmentMachine::recover(
                meta.clone(),
                Lsn::INVALID,
                Lsn::INVALID,
                LEASE,
                Monotonic::default(),
            ),
            log: Log::default(),
            pages: None,
            fate: None,
            is_given_up: false,
            is_left_behind: false,
            peers: BTreeMap::new(),
            offered: BTreeMap::new(),
            disk_meta: meta,
        }
    }

    pub fn membership(&self) -> &Membership {
        &self
            .machine
            .meta()
            .assignment
            .as_ref()
            .expect("the segment is assigned")
            .membership
    }

    /// Returns the LSN up to which the page store contains the log.
    pub fn applied(&self) -> Option<Lsn> {
        self.pages.as_deref().map(end_of)
    }

    pub fn sync(&mut self) {
        if self.log.unsynced_frames() > 0 {
            self.log.sync();
            self.follow_log();
        }
    }

    fn follow_log(&mut self) {
        if let Some(meta) = self.machine.log_synced(self.log.scl) {
            self.disk_meta = meta;
        }
    }

    pub fn refresh_meta(&mut self) {
        if let Some(meta) = self.machine.refreshed_meta() {
            self.disk_meta = meta;
        }
    }

    /// Carries out a request that must be granted, and returns its answer.
    pub fn expect(&mut self, request: impl FnOnce(&mut SegmentMachine) -> Step) -> Option<Command> {
        let commands = request(&mut self.machine).expect("the request is granted");
        self.execute(commands, &mut |_| Ok(true)).expect("no crash")
    }

    /// Carries out those of a request's commands that `admit` lets through, and returns the answer.
    ///
    /// # Errors
    /// `admit` has made the power fail.
    pub fn execute(
        &mut self,
        commands: Vec<Command>,
        admit: &mut impl FnMut(&Command) -> Result<bool, Crash>,
    ) -> Result<Option<Command>, Crash> {
        let mut answer = None;
        for command in commands {
            if !admit(&command)? {
                continue;
            }
            match command {
                Command::DrainLog => {
                    self.sync();
                    let next = self.machine.log_drained(self.log.scl);
                    answer = self.execute(next, admit)?;
                }
                Command::Persist(meta) => {
                    let accepted = meta.starting.as_ref().map(|target| &target.history);
                    self.log.history.clone_from(accepted.unwrap_or(&meta.history));
                    self.disk_meta = *meta;
                }
                Command::Cut { to } => self.log.cut(to),
                Command::DropBase => {
                    self.pages = None;
                    self.log.begin_at(Lsn::INVALID);
                }
                Command::BeginLog { at } => self.log.begin_at(at),
                Command::AnswerPromise(_)
                | Command::AnswerStart(_)
                | Command::AnswerCreate
                | Command::AnswerImport => {
                    answer = Some(command);
                }
            }
        }
        Ok(answer)
    }

    /// Models a power failure and a restart. `survivors` of the frames that were not synced have reached the disk.
    pub fn restart(&mut self, survivors: usize, now: Monotonic) {
        if self.disk_meta.base.is_none() {
            self.log.begin_at(Lsn::INVALID);
        }
        let vdl = self.log.recover(survivors);
        let damage = self.machine.check_undamaged(now);
        self.machine = SegmentMachine::recover(self.disk_meta.clone(), self.log.scl, vdl, LEASE, now);
        assert_eq!(self.machine.trouble(), None);
        self.follow_log();
        if damage.is_err() {
            self.machine.set_damaged("the damage is found again".to_owned());
        }
        self.peers.clear();
        self.offered.clear();
        self.is_left_behind = false;
    }
}
