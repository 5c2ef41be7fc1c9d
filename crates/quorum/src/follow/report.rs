//! A relay's report on its follower. The segments of the follower and of its source keep the last one, in memory only.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{Lsn, VolumeId};

use crate::Monotonic;

/// The most reports to keep of senders that may write, and the most of those that may only read.
pub const MAX_FOLLOWERS: usize = 16;
/// The longest text in a report.
pub const MAX_MESSAGE_BYTES: usize = 1024;
/// How long a report shows that its relay is running.
pub(super) const CURRENT_FOR: Duration = Duration::from_secs(5);
/// How long a source lists a silent follower that is not among its known ones.
pub(super) const LISTED_FOR: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowerState {
    Streaming,
    /// The source does not answer, or refuses.
    Disconnected,
    /// The follower has records that its source lacks.
    Diverged,
    /// Neither the source's nodes nor its archive have the next record.
    Gap,
}

impl FollowerState {
    /// Returns the word for users.
    pub fn name(self) -> &'static str {
        match self {
            FollowerState::Streaming => "streaming",
            FollowerState::Disconnected => "disconnected",
            FollowerState::Diverged => "diverged",
            FollowerState::Gap => "gap",
        }
    }
}

/// The server that writes the log, and its volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SourceWriter {
    pub volume: VolumeId,
    pub host: String,
    pub port: u16,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerReport {
    pub volume: VolumeId,
    /// The follower's name, or empty.
    pub name: String,
    pub source: VolumeId,
    pub state: FollowerState,
    /// Why it is not streaming.
    pub message: String,
    /// The follower has the source's log up to here on a write quorum.
    pub vdl: Lsn,
    /// The source's last known VDL.
    pub source_vdl: Lsn,
    /// The time since the source has reported that.
    pub source_silence: Duration,
    /// The time since the follower last had everything that the source had reported, or the silence if it is not streaming.
    pub lag: Duration,
    /// `None` unless the follower is streaming.
    pub writer: Option<SourceWriter>,
}

/// A report in a segment's list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerListing {
    pub report: FollowerReport,
    /// The time since the segment received it.
    pub age: Duration,
    /// Whether its sender may write to the segment's volume.
    pub may_write: bool,
}

impl FollowerListing {
    /// Returns the newest listing of each follower, ordered by UUID.
    pub fn newest<'a>(listings: impl IntoIterator<Item = &'a FollowerListing>) -> Vec<FollowerListing> {
        let mut listings = Vec::from_iter(listings);
        listings.sort_by_key(|listing| (listing.report.volume, listing.age));
        listings.dedup_by_key(|listing| listing.report.volume);
        listings.into_iter().cloned().collect()
    }

    /// Whether the relay has reported in the last seconds.
    pub fn is_current(&self) -> bool {
        self.age < CURRENT_FOR
    }

    /// Whether this is the report of a follower of `volume`, which itself follows `source`. After a switchover, the segments still
    /// have the last report of the new primary.
    pub fn is_follower_of(&self, volume: VolumeId, source: Option<VolumeId>) -> bool {
        self.report.source == volume
            && (self.is_current() || (self.age < LISTED_FOR && Some(self.report.volume) != source))
    }

    /// Returns the state for users. It is `silent` if the relay has stopped, or cannot reach the segment.
    pub fn state_name(&self) -> &'static str {
        match self.is_current() {
            true => self.report.state.name(),
            false => "silent",
        }
    }

    /// Returns the lag, which grows while the relay is silent.
    pub fn lag(&self) -> Duration {
        match self.is_current() {
            true => self.report.lag,
            false => self.report.lag.saturating_add(self.age),
        }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    report: FollowerReport,
    received_at: Monotonic,
    may_write: bool,
}

/// The last report on each follower that a segment has received.
#[derive(Clone, Debug, Default)]
pub struct Followers(Vec<Entry>);

impl Followers {
    /// Keeps a report in place of the previous one. A sender that may only read displaces no current report of one that may write.
    pub fn list(&mut self, report: FollowerReport, may_write: bool, now: Monotonic) {
        if let Some(at) = self
            .0
            .iter()
            .position(|entry| entry.report.volume == report.volume)
        {
            let last = &self.0[at];
            // Reports may overtake each other.
            let is_older = last.may_write == may_write && last.report.vdl > report.vdl;
            if last.received_at.until(now) < CURRENT_FOR && (is_older || (last.may_write && !may_write)) {
                return;
            }
            self.0.remove(at);
        }
        let is_equal = |entry: &Entry| entry.may_write == may_write;
        if self.0.iter().filter(|entry| is_equal(entry)).count() >= MAX_FOLLOWERS
            && let Some(oldest) = self.0.iter().position(is_equal)
        {
            self.0.remove(oldest);
        }
        self.0.push(Entry {
            report,
            received_at: now,
            may_write,
        });
    }

    /// Returns the VDL of `follower`, if a sender that may write has reported it. Log above the source's last known VDL does not
    /// count, because the follower may have diverged there.
    pub fn confirmed_vdl(&self, follower: VolumeId) -> Option<Lsn> {
        let entry = self.0.iter().find(|entry| entry.report.volume == follower)?;
        entry
            .may_write
            .then_some(entry.report.vdl.min(entry.report.source_vdl))
    }

    /// Returns the writer that the running relay of `follower` has reported.
    pub fn writer_of(&self, follower: VolumeId, now: Monotonic) -> Option<SourceWriter> {
        let entry = self.0.iter().find(|entry| entry.report.volume == follower)?;
        entry
            .report
            .writer
            .clone()
            .filter(|_| entry.received_at.until(now) < CURRENT_FOR)
    }

    pub fn listings(&self, now: Monotonic) -> Vec<FollowerListing> {
        let listing = |entry: &Entry| FollowerListing {
            report: entry.report.clone(),
            age: entry.received_at.until(now),
            may_write: entry.may_write,
        };
        self.0.iter().map(listing).collect()
    }
}
