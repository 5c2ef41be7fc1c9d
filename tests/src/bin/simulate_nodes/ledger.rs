//! What all processes have written and claimed, and the invariants that hold between them. It uses none of the product's quorum
//! arithmetic.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, LazyLock, Mutex};

use client::Attachment;
use testkit::Oracle;
use testkit::records::BASE;
use types::{ComputeId, Epoch, History, Lsn, Membership, SegmentId, Share};
use uuid::Uuid;

use crate::kernel::{self, MachineId, Region};
use crate::list::{self, Log, Record, Rows};
use crate::primaries::Primaries;

const WRITE_QUORUM: usize = 4;

#[derive(Default)]
pub struct Ledger {
    pub oracle: Oracle,
    pub counts: BTreeMap<String, u64>,
    /// The records that each writer has made.
    written: BTreeMap<Uuid, Log>,
    volumes: [Volume; 2],
    pub primaries: Primaries,
    pub last_held: BTreeMap<ComputeId, u64>,
    pub segments: BTreeMap<SegmentId, SegmentMarks>,
    /// The last compute's members and the end of its log, while it has nothing left to write or to heal.
    pub settled: Option<(Membership, Lsn)>,
    /// The addresses of all that have ever been voters.
    voters: BTreeSet<String>,
    /// Whether a write quorum was lost during a replacement, so that the volume can only be exported.
    pub is_beyond_rebuild: bool,
}

/// The volume of one region. A process makes claims only about that of its own.
#[derive(Default)]
pub struct Volume {
    /// The longest log that anybody has taken for durable.
    pub durable: Log,
    /// How much of it was taken for durable under each epoch.
    claims: BTreeMap<Epoch, Lsn>,
    /// Where each epoch that was held has started.
    starts: BTreeMap<Epoch, Lsn>,
    /// The epoch and the whole log of its latest server. Any record that a follower may have is there.
    latest: (Epoch, Log),
    /// The writes that its servers have acknowledged.
    pub acknowledged: Vec<usize>,
    /// Whether a switchover is asking its writer to stop.
    pub is_draining: bool,
    /// The end of a log that has diverged from its source's.
    pub diverged_end: Option<Lsn>,
}

impl Volume {
    pub fn durable_end(&self) -> Lsn {
        self.durable.last().map_or(BASE, |record| record.raw.end)
    }

    /// Checks that each epoch starts with all that is durable under an earlier one, whichever has acted first.
    fn check_starts(&self) {
        let (mut claims, mut highest) = (self.claims.iter().peekable(), (Lsn::INVALID, Epoch::NONE));
        for (later, start) in &self.starts {
            while let Some((earlier, claim)) = claims.next_if(|(earlier, _)| *earlier < later) {
                highest = highest.max((*claim, *earlier));
            }
            let (claim, earlier) = highest;
            if claim > *start {
                fail(
                    "nothing lost",
                    format!("{claim} is durable under epoch {earlier}, but epoch {later} starts at {start}"),
                );
            }
        }
    }
}

/// Returns the end of the first record that is not the same in both logs.
fn first_difference(log: &Log, other: &Log) -> Option<Lsn> {
    let different = log
        .iter()
        .zip(other)
        .find(|(own, other)| !Arc::ptr_eq(own, other));
    different.map(|(record, _)| record.raw.end)
}

/// What a segment has reported, and may not forget.
#[derive(Clone, Copy, Debug, Default)]
pub struct SegmentMarks {
    /// Identifies the content of a node's disk, from one wipe to the next.
    pub disk: usize,
    pub promised: Epoch,
    pub scl: Lsn,
    /// `None` while a Start may have cut the log.
    pub started: Option<StartedMarks>,
    pub durable_end: Lsn,
    /// The position at which all of its pages were last found right.
    pub pages_checked_at: Lsn,
    /// The share of its page store. `None` without a store, and while it deletes other pages.
    pub share: Option<Share>,
}

/// No thread blocks while it holds this.
static LEDGER: LazyLock<Mutex<Ledger>> = LazyLock::new(Mutex::default);

pub fn with<T>(use_it: impl FnOnce(&mut Ledger) -> T) -> T {
    use_it(&mut LEDGER.lock().expect("a panic ends the process"))
}

pub fn count(what: &str) {
    with(|ledger| ledger.add(what, 1));
}

/// Ends the run.
pub fn fail(checker: &str, message: impl Display) -> ! {
    eprintln!("{checker}: {message}");
    kernel::end(1)
}

/// Checks the pages that somebody has read at the end of `log`.
pub fn check_pages(reader: impl Display, pages: &[Rows], log: &[Arc<Record>]) {
    let expected = list::expected_pages(log);
    if pages != expected {
        fail(
            "right pages",
            format!("{reader} has read {pages:?}, but the log gives {expected:?}"),
        );
    }
}

impl Ledger {
    pub fn add(&mut self, what: &str, count: u64) {
        *self.counts.entry(what.to_owned()).or_default() += count;
    }

    pub fn volume(&mut self, region: Region) -> &mut Volume {
        &mut self.volumes[region as usize]
    }

    /// Returns the durable log of the caller's region.
    pub fn durable(&self) -> &Log {
        &self.volumes[Region::current() as usize].durable
    }

    pub fn note_written(&mut self, epoch: Epoch, record: Arc<Record>) {
        let (latest, log) = &mut self.volume(Region::current()).latest;
        if latest.writer == epoch.writer {
            log.push(record.clone());
        }
        self.written.entry(epoch.writer).or_default().push(record);
    }

    /// Returns the log of a history up to `end`, as its writers have made it. An epoch without a server has the other region's records.
    pub fn log_of(&self, history: &History, end: Lsn) -> Log {
        let entries = history.entries();
        let ends = entries
            .iter()
            .skip(1)
            .map(|next| next.start_lsn.min(end))
            .chain([end]);
        let (_, relayed) = &self.volumes[Region::current().other() as usize].latest;
        let parts = entries.iter().zip(ends).flat_map(|(entry, end)| {
            let log = self.written.get(&entry.epoch.writer).unwrap_or(relayed);
            list::between(log, entry.start_lsn, end)
        });
        // A history may have been shortened.
        let begin = entries.first().map_or(BASE, |first| first.start_lsn.min(end));
        let before = list::up_to(self.durable(), begin);
        before.iter().chain(parts).cloned().collect()
    }

    /// Checks that somebody may take the log of a history for durable up to `end`.
    pub fn claim_durable(&mut self, who: impl Display, history: &History, end: Lsn) {
        let Some(last) = history.last() else { return };
        let log = self.log_of(history, end);
        if log.last().map_or(BASE, |record| record.raw.end) != end.max(BASE) {
            fail(
                "one durable log",
                format!("{who} takes {end} for durable, where no record of {history:?} ends"),
            );
        }
        if let Some(at) = first_difference(&log, self.durable()) {
            fail(
                "one durable log",
                format!("{who} and somebody else take different records for durable at {at}"),
            );
        }
        let region = Region::current();
        if !self.primaries.has_forked
            && let Some(at) = first_difference(&log, &self.volume(region.other()).durable)
        {
            fail(
                "one log in both regions",
                format!("{who} and the other region take different records for durable at {at}"),
            );
        }
        let volume = self.volume(region);
        if let Some(diverged) = volume.diverged_end.filter(|diverged| end > *diverged) {
            fail(
                "diverged",
                format!("{who} continues a log that has diverged, from {diverged} to {end}"),
            );
        }
        let claim = volume.claims.entry(last.epoch).or_default();
        *claim = log.last().map_or(*claim, |record| record.raw.end.max(*claim));
        if log.len() > volume.durable.len() {
            volume.durable = log;
        }
        volume.check_starts();
    }

    pub fn note_voters(&mut self, membership: &Membership) {
        let voters = membership.members.iter();
        self.voters.extend(voters.map(|voter| voter.address.clone()));
    }

    pub fn has_voted(&self, machine: MachineId) -> bool {
        self.voters.contains(&crate::world::address_of(machine))
    }

    /// Checks that a write quorum of voters' disks has synced a write, and tells the oracle.
    pub fn acknowledge(&mut self, write: usize) {
        let disks = kernel::disks_that_synced(write as u32).into_iter();
        let region = Region::current();
        let copies = disks
            .filter(|machine| machine.region() == region && self.has_voted(*machine))
            .count();
        if copies < WRITE_QUORUM {
            fail(
                "enough copies",
                format!("write {write} is acknowledged with {copies} synced copies"),
            );
        }
        self.oracle.confirm(write);
        self.volume(region).acknowledged.push(write);
        self.add("commits acknowledged", 1);
    }

    /// Checks that the other region has each write that the servers of `old` have acknowledged.
    pub fn check_nothing_lost_by(&mut self, old: Region) {
        let kept = self.volume(old.other()).durable.iter();
        let kept = BTreeSet::from_iter(kept.filter_map(|record| record.write));
        let mut acknowledged = self.volume(old).acknowledged.iter();
        if let Some(write) = acknowledged.find(|write| !kept.contains(write)) {
            fail("bound on loss", format!("the promotion has lost write {write}"));
        }
    }

    /// Checks that an exported log has all records that anybody has taken for durable.
    pub fn check_export(&self, log: &Log) {
        let mut records = self.durable().iter().enumerate();
        if let Some((_, lost)) =
            records.find(|(index, record)| !log.get(*index).is_some_and(|own| Arc::ptr_eq(own, record)))
        {
            fail(
                "nothing lost",
                format!("an export lacks the record that ends at {}", lost.raw.end),
            );
        }
    }

    /// Checks the start of a server's epoch that a write quorum has reached. `promotions` is [`Primaries::promotions`] as of its request.
    pub fn note_holder(&mut self, attachment: &Attachment, promotions: usize) {
        let Attachment {
            epoch,
            history,
            owner,
            ..
        } = attachment;
        self.note_voters(&attachment.membership);
        self.primaries.admit(attachment, promotions);
        self.written.entry(epoch.writer).or_default();
        let (region, log) = (Region::current(), self.log_of(history, Lsn::MAX));
        let volume = self.volume(region);
        volume.starts.insert(*epoch, attachment.start_lsn());
        if volume.latest.0 < *epoch {
            let (_, before) = std::mem::replace(&mut volume.latest, (*epoch, log));
            let is_cut = before.len() > volume.latest.1.len();
            self.add("tails lost", is_cut.into());
        }
        self.last_held.insert(owner.compute, epoch.number);
        self.claim_durable(
            format_args!("the holder of epoch {epoch}"),
            history,
            attachment.start_lsn(),
        );
    }

    /// Checks a segment's report against its earlier ones.
    pub fn note_segment(&mut self, segment: SegmentId, now: SegmentMarks) {
        let before = *self.segments.entry(segment).or_insert(now);
        if now.disk != before.disk {
            fail("no amnesia", format!("segment {segment} has outlived its disk"));
        }
        let has_shrunk = now
            .started
            .zip(before.started)
            .is_some_and(|(now, before)| now.has_shrunk_since(before));
        if now.promised < before.promised || now.scl < before.durable_end || has_shrunk {
            fail(
                "nothing forgotten",
                format!("segment {segment} goes from {before:?} to {now:?}"),
            );
        }
        let marks = SegmentMarks {
            started: now.started.or(before.started),
            durable_end: now.durable_end.max(before.durable_end),
            pages_checked_at: before.pages_checked_at,
            ..now
        };
        self.segments.insert(segment, marks);
    }
}

/// What a segment reports while no Start waits for its log.
#[derive(Clone, Copy, Debug)]
pub struct StartedMarks {
    pub epoch: Epoch,
    pub scl: Lsn,
    pub promised: Epoch,
    /// The number of Starts that have cut log.
    pub cuts: u64,
}

impl StartedMarks {
    /// Whether something is gone that no Start has taken. A Start removes an epoch that is not in the chosen log. If another
    /// promise ends that Start before its log has come, the segment is left with an earlier epoch than it had.
    fn has_shrunk_since(self, before: StartedMarks) -> bool {
        let has_lost_epoch = self.epoch < before.epoch && self.promised == before.promised;
        let has_lost_log = self.epoch <= before.epoch && self.scl < before.scl && self.cuts == before.cuts;
        has_lost_epoch || has_lost_log
    }
}
