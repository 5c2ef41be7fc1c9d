//! A segment's background work, after `storage-service/src/segment`: gossip, catching up, snapshots, pages and trimming.

use quorum::catch_up::{PeerReport, PullRange};
use quorum::segment::{CompleteBase, LogOffer};
use types::Lsn;

use crate::log::{Appended, Frame, Record, between, end_of};
use crate::mutations::Rule;
use crate::network::PeerMessage;
use crate::segment::Segment;
use crate::volume::indexes;
use crate::world::{Event, World};

/// A peer's answer in gossip.
#[derive(Clone, Debug)]
pub struct Peer {
    report: PeerReport,
    log_begin: Lsn,
    offer: Option<(CompleteBase, Lsn)>,
}

impl World {
    pub fn on_segment_timer(&mut self, index: usize) {
        if self.segments[index].fate.is_none() {
            let delay = 200 + self.random.below(1600);
            self.schedule(delay, Event::SegmentTimer(index));
        }
        if !self.is_running(index) {
            return;
        }
        let is_full = self.now < self.nodes[self.segments[index].node].full_until;
        let segment = &mut self.segments[index];
        segment.machine.set_read_only(is_full.then(String::new));
        let mut others = indexes(segment.membership());
        others.retain(|&other| other != index);
        segment.peers.retain(|peer, _| others.contains(peer));
        segment.see_whether_left_behind();
        self.take_offers(index);
        self.ask_peers(index, &others);
        match self.random.below(8) {
            0 => self.segments[index].refresh_meta(),
            1 | 2 => self.apply(index),
            3 | 4 => self.trim(index, &others),
            _ => {}
        }
    }

    fn ask_peers(&mut self, index: usize, others: &[usize]) {
        let segment = &self.segments[index];
        let wants_offer = segment.machine.wants_log_offers();
        let is_urgent = segment.machine.meta().starting.is_some() || segment.is_left_behind;
        let chosen = others[self.random.below(others.len())];
        if segment.pages.is_none() && segment.log.scl.is_valid() && self.random.chance(self.rates.copy) {
            self.send_to_peer(index, chosen, PeerMessage::PullSnapshot);
        }
        for &other in others.iter().filter(|&&other| is_urgent || other == chosen) {
            self.send_to_peer(index, other, PeerMessage::Question { wants_offer });
        }
    }

    fn take_offers(&mut self, index: usize) {
        let segment = &mut self.segments[index];
        let offer_of = |peer: &mut Peer| {
            let (base, begin) = peer.offer.take()?;
            Some(LogOffer {
                report: peer.report.clone(),
                base,
                begin,
            })
        };
        let offers: Vec<LogOffer> = segment.peers.values_mut().filter_map(offer_of).collect();
        let commands = segment.machine.begin_log_from_peers(&offers);
        if !commands.is_empty() && self.carry_out(index, commands, None).is_ok() {
            self.count("logs begun from peers");
        }
    }

    pub fn on_peer_message(&mut self, index: usize, sender: usize, message: PeerMessage) {
        if !self.is_running(index)
            || self.segments[index]
                .machine
                .check_undamaged(self.clock_of(index))
                .is_err()
        {
            return;
        }
        let segment = &mut self.segments[index];
        let response = match message {
            PeerMessage::Question { wants_offer } => {
                Some(PeerMessage::Answer(segment.answer(sender, wants_offer)))
            }
            PeerMessage::Answer(peer) => segment.learn(sender, peer).map(PeerMessage::Pull),
            PeerMessage::Pull(range) => segment.hand_out(&range).map(PeerMessage::Frames),
            PeerMessage::PullSnapshot => segment.pages.clone().map(PeerMessage::Snapshot),
            PeerMessage::Frames(frames) => return self.on_frames(index, frames),
            PeerMessage::Snapshot(pages) => return self.on_snapshot(index, pages),
        };
        if let Some(response) = response {
            self.send_to_peer(index, sender, response);
        }
    }

    fn on_frames(&mut self, index: usize, frames: Vec<Frame>) {
        let now = self.clock_of(index);
        for mut frame in frames {
            let segment = &mut self.segments[index];
            let (start, end) = (frame.records[0].start, end_of(&frame.records));
            if segment
                .machine
                .append_from_peer(frame.epoch, start, end, now)
                .is_err()
            {
                return;
            }
            frame.vdl = segment.machine.vdl();
            if segment.log.append(frame) == Appended::Queued {
                self.count("frames from peers");
                match self.random.chance(70) {
                    true => self.on_synced(index, None),
                    false => self.begin_sync(index, None),
                }
            }
        }
    }

    fn on_snapshot(&mut self, index: usize, pages: Vec<Record>) {
        let segment = &self.segments[index];
        let reaches_log = segment.log.begin <= end_of(&pages) || !self.obeys(Rule::SnapshotReachesLog);
        if segment.pages.is_none() && reaches_log && end_of(&pages) <= segment.durable_end() {
            self.segments[index].pages = Some(pages);
            self.count("snapshots copied");
            self.check_pages(index);
        }
    }

    fn apply(&mut self, index: usize) {
        let is_careful = self.obeys(Rule::ApplyOnlyDurable);
        let segment = &mut self.segments[index];
        let until = if is_careful {
            segment.durable_end()
        } else {
            segment.log.scl
        };
        if let Some(pages) = &mut segment.pages {
            pages.extend(between(&segment.log.records, end_of(pages), until));
        }
        self.check_pages(index);
    }

    /// Models `Segment::trim_log` without any retention beyond what is needed.
    fn trim(&mut self, index: usize, others: &[usize]) {
        let segment = &self.segments[index];
        let Some(applied) = segment.applied() else { return };
        let begin = segment.log.begin;
        let kept_for = others
            .iter()
            .filter(|&&other| !self.segments[other].is_given_up && self.obeys(Rule::KeepLogForMembers));
        let needs = kept_for.map(|other| {
            segment.peers.get(other).map_or(begin, |peer| {
                peer.report.needs_log_from(&segment.machine.meta().history)
            })
        });
        let offered = segment
            .offered
            .iter()
            .filter(|(to, _)| self.segments[**to].fate.is_none());
        let floor = needs
            .chain(offered.map(|(_, at)| *at))
            .filter(|need| *need >= begin)
            .fold(applied, Lsn::min);
        if let Some(last) = between(&segment.log.records, begin, floor).last() {
            self.segments[index].log.begin = last.end;
            self.count("logs trimmed");
        }
    }
}

impl Segment {
    pub fn durable_end(&self) -> Lsn {
        self.machine.vdl().min(self.machine.scl())
    }

    fn answer(&mut self, asker: usize, wants_offer: bool) -> Peer {
        let offer = self
            .machine
            .meta()
            .base
            .zip(self.applied())
            .filter(|_| wants_offer);
        self.offered.extend(offer.map(|(_, begin)| (asker, begin)));
        Peer {
            report: self.machine.peer_report(),
            log_begin: self.log.begin,
            offer,
        }
    }

    /// Notes a peer's answer, and returns the log to pull from it.
    fn learn(&mut self, sender: usize, peer: Peer) -> Option<PullRange> {
        self.machine.learn_from(&peer.report);
        if peer.report.scl.is_valid() {
            self.offered.remove(&sender);
        }
        let wanted = self.machine.wanted_from(&peer.report);
        self.peers.insert(sender, peer);
        wanted
    }

    fn see_whether_left_behind(&mut self) {
        let ahead = self
            .peers
            .values()
            .filter(|peer| self.machine.wanted_from(&peer.report).is_some());
        self.is_left_behind = ahead.map(|peer| peer.log_begin).min() > Some(self.log.scl);
    }

    /// Models `HotLog::read_run`: each frame belongs to a single epoch.
    fn hand_out(&self, range: &PullRange) -> Option<Vec<Frame>> {
        let until = self
            .machine
            .may_hand_out(range)
            .ok()
            .filter(|_| range.from >= self.log.begin)?;
        let epoch_of = |record: &Record| self.log.history.epoch_at(record.start).expect("it is in the log");
        let runs = between(&self.log.records, range.from, until).chunk_by(|a, b| epoch_of(a) == epoch_of(b));
        let frame = |run: &[Record]| Frame {
            epoch: epoch_of(&run[0]),
            vdl: Lsn::INVALID,
            records: run.to_vec(),
        };
        Some(runs.flat_map(|run| run.chunks(4)).map(frame).collect())
    }
}
