//! The steps of a segment. A request that a writer has ever been able to send may arrive at any time, or never.

use crate::protocol::{Protocol, Rule};
use crate::state::{Answer, Epoch, Life, Lsn, Membership, Position, Segment, State};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentStep {
    Promise(Epoch),
    Start(Membership),
    ChangeMembership(Membership),
    Receive,
    Sync,
    /// Takes the next record from a peer.
    Fetch(Option<Epoch>),
    BeginLog(Lsn),
    CopySnapshot(Lsn),
    Apply,
    Trim,
    Crash,
    Wipe,
    Retire,
}

impl Protocol {
    pub fn segment_steps(&self, state: &State, segment: &Segment, add: &mut impl FnMut(SegmentStep)) {
        self.control_steps(state, segment, add);
        if let Some(end) = segment.end {
            self.log_steps(state, segment, end, add);
        }
        if self.has_storage {
            self.storage_steps(state, segment, add);
        }
        if segment.has_unsynced || !self.obeys(Rule::PromiseIsPersisted) {
            add(SegmentStep::Crash);
        }
        if state.wipes < self.wipes {
            add(SegmentStep::Wipe);
        }
    }

    fn control_steps(&self, state: &State, segment: &Segment, add: &mut impl FnMut(SegmentStep)) {
        for epoch in 0..self.epochs {
            if epoch > segment.promised || (epoch < segment.promised && !self.obeys(Rule::PromiseOnlyUpwards))
            {
                add(SegmentStep::Promise(epoch));
            }
        }
        for &membership in state.memberships.iter().filter(|sent| segment.is_in(**sent)) {
            let is_promised = membership.stamp == segment.promised;
            if is_promised && !segment.has_accepted {
                add(SegmentStep::Start(membership));
            } else if self.rank(membership) > self.rank(segment.membership)
                && (is_promised || !self.obeys(Rule::OnlyHolderChanges))
            {
                add(SegmentStep::ChangeMembership(membership));
            }
        }
    }

    fn log_steps(&self, state: &State, segment: &Segment, end: Position, add: &mut impl FnMut(SegmentStep)) {
        if segment.has_unsynced {
            return add(SegmentStep::Sync);
        }
        if segment.has_accepted && end.lsn < state.writer(segment.promised).chosen.lsn {
            for peer in &state.segments {
                let Some(peer_end) = peer.end else { continue };
                let until = match self.obeys(Rule::PeerHasSameHistory) {
                    true => state.common_end(peer_end, segment.promised),
                    false => peer_end.lsn,
                };
                if (peer.log_begin..until).contains(&end.lsn) {
                    add(SegmentStep::Fetch(peer.records[usize::from(end.lsn)]));
                }
            }
            return;
        }
        let is_active = segment.has_accepted && end.epoch == segment.promised;
        if (is_active || !self.obeys(Rule::PromiseFences)) && end.lsn < state.writer(end.epoch).log_end {
            add(if self.has_crashes {
                SegmentStep::Receive
            } else {
                SegmentStep::Sync
            });
        }
    }

    fn storage_steps(&self, state: &State, segment: &Segment, add: &mut impl FnMut(SegmentStep)) {
        let durable = |end: Position, rule| {
            if self.obeys(rule) {
                state.durable_end(end)
            } else {
                end.lsn
            }
        };
        match (segment.end, segment.applied) {
            (None, _) if segment.has_accepted => {
                let usable =
                    |end| durable(end, Rule::BeginAtDurableLsn).min(state.common_end(end, segment.promised));
                if let Some(highest) = state
                    .segments
                    .iter()
                    .filter_map(|peer| peer.end)
                    .map(usable)
                    .max()
                {
                    (0..=highest).for_each(|lsn| add(SegmentStep::BeginLog(lsn)));
                }
            }
            (None, _) => {}
            (Some(end), None) => {
                // The snapshot may have been made at any earlier time.
                let lowest = if self.obeys(Rule::SnapshotReachesLog) {
                    segment.log_begin
                } else {
                    0
                };
                if let Some(newest) = state.segments.iter().filter_map(|peer| peer.applied).max() {
                    (lowest..=newest.min(state.durable_end(end)))
                        .for_each(|lsn| add(SegmentStep::CopySnapshot(lsn)));
                }
            }
            (Some(end), Some(applied)) => {
                if applied < durable(end, Rule::ApplyOnlyDurable) {
                    add(SegmentStep::Apply);
                }
                if segment.log_begin
                    < if self.obeys(Rule::TrimOnlyApplied) {
                        applied
                    } else {
                        end.lsn
                    }
                {
                    add(SegmentStep::Trim);
                }
            }
        }
        let is_dismissed = state.epochs().any(|(epoch, writer)| {
            writer.vdl.is_some()
                && epoch >= segment.promised.max(segment.membership.stamp)
                && !segment.is_in(writer.membership)
                && (self.is_persisted(state, epoch) || !self.obeys(Rule::PersistBeforeRetiring))
        });
        if is_dismissed {
            add(SegmentStep::Retire);
        }
    }

    pub fn step_segment(&self, state: &State, segment: &mut Segment, step: SegmentStep) {
        let started = segment.end.map_or(0, |end| end.epoch);
        match step {
            SegmentStep::Promise(epoch) => self.promise(state, segment, epoch),
            SegmentStep::Start(membership) => self.start(state, segment, membership),
            SegmentStep::ChangeMembership(membership) => {
                segment.membership = membership;
                self.answer(state, segment, membership.stamp);
            }
            SegmentStep::Receive => segment.has_unsynced = true,
            SegmentStep::Sync => {
                segment.has_unsynced = false;
                segment.records[usize::from(segment.scl())] = Some(started);
                segment.end = Some(Position {
                    epoch: started,
                    lsn: segment.scl() + 1,
                });
                self.answer(state, segment, started);
            }
            SegmentStep::Fetch(record) => {
                segment.records[usize::from(segment.scl())] = record;
                self.reach(state, segment, segment.scl() + 1);
            }
            SegmentStep::BeginLog(begin) => {
                for lsn in 0..begin {
                    segment.records[usize::from(lsn)] = Some(state.epoch_at(segment.promised, lsn));
                }
                segment.log_begin = begin;
                self.reach(state, segment, begin);
            }
            SegmentStep::CopySnapshot(applied) => segment.applied = Some(applied),
            SegmentStep::Apply => segment.applied = segment.applied.map(|applied| applied + 1),
            SegmentStep::Trim => segment.log_begin += 1,
            SegmentStep::Crash => {
                segment.has_unsynced = false;
                if !self.obeys(Rule::PromiseIsPersisted) && !segment.has_accepted {
                    segment.promised = started;
                }
            }
            SegmentStep::Wipe if self.obeys(Rule::NoAmnesia) => segment.erase(Life::Wiped),
            SegmentStep::Wipe => segment.erase(Life::Alive),
            SegmentStep::Retire => segment.erase(Life::Retired),
        }
        if segment.has_accepted {
            self.answer(state, segment, segment.promised);
        }
    }

    fn promise(&self, state: &State, segment: &mut Segment, epoch: Epoch) {
        segment.promised = epoch;
        segment.has_accepted = false;
        segment.has_unsynced = false;
        if state.writers[usize::from(epoch)].is_none() {
            let mut end = segment.end;
            if let Some(end) = &mut end
                && !self.obeys(Rule::EpochFromHistory)
            {
                end.epoch = segment.records.iter().flatten().copied().max().unwrap_or(0);
            }
            segment.answers[usize::from(epoch)] = Answer::Promised {
                end,
                membership: segment.membership,
            };
        }
    }

    fn start(&self, state: &State, segment: &mut Segment, membership: Membership) {
        segment.has_accepted = true;
        if self.rank(membership) > self.rank(segment.membership) && self.obeys(Rule::StartBringsMembership) {
            segment.membership = membership;
        }
        match segment.end {
            Some(end) if self.obeys(Rule::StartCuts) => {
                let keep = state.common_end(end, segment.promised);
                segment.records[usize::from(keep)..].fill(None);
                self.reach(state, segment, keep);
            }
            Some(end) => self.reach(state, segment, end.lsn),
            None if self.has_storage => {}
            None => {
                segment.applied = Some(0);
                self.reach(state, segment, 0);
            }
        }
    }

    /// Ends the log at `lsn`, with the entries of the accepted history that start at or below it.
    fn reach(&self, state: &State, segment: &mut Segment, lsn: Lsn) {
        let epoch = match self.obeys(Rule::FetchBeforeEntry) {
            true => state.epoch_at(segment.promised, lsn),
            false => segment.promised,
        };
        segment.end = Some(Position { epoch, lsn });
    }

    fn answer(&self, state: &State, segment: &mut Segment, epoch: Epoch) {
        let unsynced = u8::from(segment.has_unsynced && !self.obeys(Rule::SyncBeforeAnswer));
        let current = state.writer(epoch).membership;
        let is_from_start = state.memberships.iter().find(|sent| sent.stamp == epoch) == Some(&current);
        segment.answers[usize::from(epoch)] = Answer::Accepted {
            scl: segment
                .end
                .filter(|end| end.epoch == epoch)
                .map(|end| end.lsn + unsynced),
            has_membership: is_from_start || self.rank(segment.membership) >= self.rank(current),
            has_pages: segment.applied.is_some(),
        };
    }
}
