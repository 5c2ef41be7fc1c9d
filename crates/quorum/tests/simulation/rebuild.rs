//! Runs in which operators rebuild the volume: several at a time, breaking off anywhere, and often by mistake.
//!
//! The members that an operator takes for lost are down for a while, or only hidden from that operator. So they all come back, with
//! their writers. The faults that pass are those of the other runs.

use quorum::writer::Takeover;
use quorum::writer::heal::{Candidate, joint_membership};
use quorum::writer::rebuild::{Rebuild, RebuildError, RebuildMembers, Stage, place, survivors};
use testkit::seeds::{for_each_seed, report_counts, seeds, violation};
use types::{Membership, SegmentMember};
use uuid::Uuid;

use crate::log::up_to;
use crate::mutations::Rule;
use crate::network::{Partition, Reply, Request, place_of};
use crate::segment::Fate;
use crate::volume::{
    NODES, VOLUME, assigned_segment, attempt, first_membership, imported_segment, index_of, indexes, member,
    segment_id,
};
use crate::world::{Event, World};
use crate::writer::{Phase, Writer};

#[derive(Default)]
pub struct Rebuilds {
    /// Each attempt that is under way, with its index among the writers.
    running: Vec<(usize, Rebuild)>,
    /// The survivors of every attempt so far.
    sources: Vec<Vec<SegmentMember>>,
}

impl World {
    pub fn with_rebuilds(seed: u64, without: Option<Rule>) -> World {
        let mut world = World::new(seed, without);
        world.rebuilds = Some(Rebuilds::default());
        world.schedule(5000, Event::Operator);
        world
    }

    fn operators(&mut self) -> &mut Rebuilds {
        self.rebuilds.as_mut().expect("a run with rebuilds")
    }

    pub fn on_operator_timer(&mut self) {
        let delay = self.random.below(200);
        self.schedule(delay, Event::Operator);
        if self.random.chance(1) {
            self.begin_rebuild();
        }
        for (writer, mut rebuild) in std::mem::take(&mut self.operators().running) {
            let is_interrupted = self.has_faults() && self.random.chance(1);
            if is_interrupted || self.step_rebuild(writer, &mut rebuild).is_none() {
                self.count("rebuilds broken off");
                self.split(&rebuild, 15);
            } else if rebuild.step().is_some() {
                self.operators().running.push((writer, rebuild));
            } else {
                self.count("rebuilds");
                self.split(&rebuild, 50);
            }
        }
    }

    /// With some probability, puts one survivor and the lost members on one side of a partition, and starts a server on each side.
    fn split(&mut self, rebuild: &Rebuild, percent: usize) {
        if !self.has_faults() || !self.random.chance(percent) {
            return;
        }
        let mut kept = indexes(rebuild.membership());
        kept.remove(self.random.below(3));
        let apart = indexes(&rebuild.takeover().membership())
            .into_iter()
            .filter(|index| !kept.contains(index));
        let places = apart
            .map(|index| self.segments[index].node)
            .chain([place_of(self.writers.len())]);
        self.partition = Partition {
            sides: places.fold(0, |sides, place| sides | 1 << place),
            is_one_way: false,
            until: self.now + 12_000,
        };
        self.start_server();
        self.start_server();
    }

    fn highest_membership(&self, hidden: &[usize]) -> Option<Membership> {
        let seen =
            (0..self.segments.len()).filter(|index| self.is_running(*index) && !hidden.contains(index));
        seen.map(|index| self.segments[index].membership())
            .max_by_key(|known| known.rank())
            .cloned()
    }

    fn begin_rebuild(&mut self) -> Option<()> {
        let mut hidden = indexes(&self.highest_membership(&[])?);
        hidden.retain(|&index| self.has_faults() && self.is_running(index));
        for _ in 0..hidden.len().min(3) {
            hidden.swap_remove(self.random.below(hidden.len()));
        }
        let old = self.highest_membership(&hidden)?;
        let survivors = survivors(&old, |id| {
            self.is_running(index_of(id)) && !hidden.contains(&index_of(id))
        })
        .ok()?;
        let segments = || {
            survivors
                .iter()
                .map(|member| &self.segments[index_of(member.segment)])
        };
        let above = segments()
            .map(|segment| segment.machine.promised().number)
            .max()?;
        let has_pages = segments().any(|segment| segment.pages.is_some());
        // This is what the operator vouches for.
        let overlaps = self
            .operators()
            .sources
            .iter()
            .all(|earlier| earlier.iter().any(|member| survivors.contains(member)));
        if !has_pages || !overlaps {
            return None;
        }
        self.operators().sources.push(survivors.clone());
        if self.random.chance(40) {
            for index in hidden {
                self.nodes[self.segments[index].node].down_until = self.now + self.random.below(20_000);
            }
        }
        let unassigned = self.add_unassigned(&old, &survivors);
        let (writer, attempt) = (self.writers.len(), attempt(0, old.clone()));
        let unique = Uuid::from_u64_pair(self.random.bits(), writer as u64);
        let rebuild = Rebuild::new(
            VOLUME,
            RebuildMembers {
                old,
                survivors,
                unassigned,
            },
            above,
            unique,
        );
        // The checkers know an epoch by its writer.
        self.writers
            .push(Writer::new(attempt, rebuild.takeover().clone(), self.now));
        self.writers[writer].phase = Phase::Over;
        self.operators().running.push((writer, rebuild));
        Some(())
    }

    fn add_unassigned(&mut self, old: &Membership, survivors: &[SegmentMember]) -> Vec<SegmentMember> {
        let candidates = Vec::from_iter((0..NODES).map(|index| {
            let SegmentMember { node, az, .. } = member(0, index);
            Candidate {
                node,
                az,
                address: index.to_string(),
                free_bytes: self.random.bits(),
            }
        }));
        let add = |target: Candidate| {
            let (index, node) = (
                self.segments.len(),
                target.address.parse().expect("a node's index"),
            );
            self.segments
                .push(assigned_segment(index, node, first_membership()));
            self.segments[index].fate = Some(Fate::Unassigned);
            member(index, node)
        };
        place(old, survivors, &candidates).into_iter().map(add).collect()
    }

    /// Sends the request that is due. Returns `None` if the attempt fails. A mutation leaves out the last survivor.
    fn step_rebuild(&mut self, writer: usize, rebuild: &mut Rebuild) -> Option<()> {
        let (stage, id) = rebuild.step()?;
        let (index, takeover, new) = (index_of(id), rebuild.takeover(), rebuild.membership().clone());
        let node = self.segments[index].node;
        if !self.is_up(node) {
            return None;
        }
        let [asks, waits, changes] = [
            Rule::AllSurvivorsPromise,
            Rule::AllSurvivorsStart,
            Rule::AllSurvivorsChange,
        ]
        .map(|rule| self.obeys(rule) || id != new.members[2].segment);
        match stage {
            Stage::Promise => {
                let Reply::Promised(granted) = self
                    .serve(index, writer, Request::Promise(takeover.promise_request(id)))
                    .ok()??
                else {
                    return None;
                };
                let granted = if asks {
                    *granted
                } else {
                    takeover.promised().next()?.1.clone()
                };
                match rebuild.on_promise(granted) {
                    Err(RebuildError::Contradiction(error)) => violation("nothing lost", error.to_string()),
                    outcome => outcome.ok()?,
                }
                self.note_chosen_log(writer, rebuild);
                return Some(());
            }
            Stage::Start => {
                let reply = self
                    .serve(index, writer, Request::Start(takeover.start_request(id)))
                    .ok()??;
                if waits && !matches!(reply, Reply::Started(progress) if progress.started) {
                    return Some(());
                }
            }
            Stage::ChangeMembership if changes => {
                if !self.ledger.memberships.contains(&new) {
                    self.ledger.memberships.push(new.clone());
                }
                self.serve(
                    index,
                    writer,
                    Request::ChangeMembership(takeover.context(id), new),
                )
                .ok()??;
            }
            Stage::Assign => {
                self.segments[index] = assigned_segment(index, node, new);
                self.schedule(0, Event::SegmentTimer(index));
                self.plan_fault(self.rates.ambush);
            }
            Stage::LoadSlots | Stage::SaveSlots | Stage::ChangeMembership => {}
        }
        rebuild.on_done();
        Some(())
    }

    fn note_chosen_log(&mut self, writer: usize, rebuild: &Rebuild) {
        if let Some([.., source, own]) = rebuild.takeover().history().map(types::History::entries) {
            self.writers[writer].log = up_to(self.log_of(source.epoch), own.start_lsn).to_vec();
            self.writers[writer].takeover = rebuild.takeover().clone();
            self.ledger.memberships.push(rebuild.takeover().membership());
            self.check_choice(writer);
        }
    }
}

#[test]
fn with_any_seed_rebuilds_lose_nothing_and_leave_one_volume() {
    let runs = for_each_seed(crate::SUITE, seeds(500, 50_000), |seed| {
        World::with_rebuilds(seed, None).run()
    });
    report_counts(&runs, &["rebuilds", "rebuilds broken off"]);
}

#[test]
fn a_rebuild_needs_exactly_three_members_that_stay() {
    let joint = joint_membership(&first_membership(), vec![(segment_id(5), member(6, 8))]);
    let count =
        |left: &[usize]| survivors(&joint, |id| left.contains(&index_of(id))).map(|found| found.len());
    assert_eq!(count(&[0, 1, 2, 3]), Err(RebuildError::NotNeeded));
    assert_eq!(count(&[0, 1, 2, 6]), Ok(3));
    assert_eq!(count(&[0, 1, 5, 6]), Err(RebuildError::Joint));
    assert_eq!(count(&[0, 1, 5]), Err(RebuildError::TooFew));
}

#[test]
fn the_empty_members_of_one_rebuild_are_no_source_for_another() {
    let members = |range: std::ops::Range<usize>| Vec::from_iter(range.map(|index| member(index, index)));
    let members = RebuildMembers {
        old: first_membership(),
        survivors: members(3..6),
        unassigned: members(6..9),
    };
    let mut rebuild = Rebuild::new(VOLUME, members, 1, Uuid::from_u128(1));
    let answers = [3, 4, 5].map(|index| {
        rebuild.on_promise(
            assigned_segment(index, index, first_membership())
                .machine
                .granted(),
        )
    });
    assert_eq!(answers, [Ok(()), Ok(()), Err(RebuildError::Incomplete)]);
}

#[test]
fn members_that_wait_for_the_end_of_a_newer_log_are_a_source_unless_all_may_be_new() {
    let choice = |version: u64, left: [usize; 3]| {
        let starting = Takeover::new(attempt(0, first_membership()), 1, Uuid::from_u128(7));
        let old = Membership {
            version,
            ..starting.membership()
        };
        let members = RebuildMembers {
            old: old.clone(),
            survivors: left.map(|index| member(index, index)).into(),
            unassigned: Vec::from_iter((6..9).map(|index| member(index, index))),
        };
        let mut rebuild = Rebuild::new(VOLUME, members, starting.epoch().number, Uuid::from_u128(8));
        left.into_iter().try_for_each(|index| {
            let mut granted = imported_segment(index).machine.granted();
            granted.membership = old.clone();
            rebuild.on_promise(granted)
        })
    };
    assert_eq!(choice(1, [3, 4, 5]), Ok(()));
    assert_eq!(choice(2, [2, 4, 5]), Ok(()));
    assert_eq!(choice(2, [3, 4, 5]), Err(RebuildError::Incomplete));
}
