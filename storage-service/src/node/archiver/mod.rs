//! The tasks that keep a volume's archive up to date. Every member runs them, and the one whose turn it is uploads.
//!
//! * `turn`: whose turn it is. It only saves work: two members that upload at the same time do no harm
//! * `watch`: the lag, the exchange of reports with the peers, and the file that remembers them
//! * `wal`, `snapshots`: the uploads, which do not wait for each other
//! * `shares`: with shares, a voter uploads the WAL, and the holders of each share have a turn of their own for its snapshots
//! * `relatives`: a clone's snapshots name the files that its original has in the archive
//! * `values`: configuration and statistics, which go with the WAL
//! * `access`: whether this member sees the same archive
//!
//! Invariant: only WAL at or below the VDL is uploaded. No commit waits for these tasks, and without new WAL or values they make no
//! request.

mod access;
mod options;
mod relatives;
mod shares;
mod snapshots;
mod turn;
mod values;
mod wal;
mod watch;

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use archive::{Archive, ArchiveError, Identity, VolumeArchive};
use futures::FutureExt;
use parking_lot::Mutex;
use types::{ArchiveReport, ArchiveSummary, Lsn, ShareListing, VolumeName};

pub use options::ArchiveOptions;
pub(super) use relatives::clone_id;

use super::NodeConfig;
use super::copy_values::OwnVersions;
use crate::derived::Derived;
use crate::segment::Segment;

/// How often the tasks check for work.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long to upload without the delay after a request for that.
const URGENT_FOR: Duration = Duration::from_secs(2);
/// The file in a segment's directory with its last report.
const REPORT_FILE: &str = "archive.json";
/// The file that marks a segment that is not archived: of a drill, of an upgrade's rehearsal, or of a clone without an archive.
pub(super) const DRILL_FILE: &str = "drill";

/// The settings of a node's archive.
#[derive(Clone, Debug)]
pub struct ArchiveSettings {
    pub archive: Archive,
    /// How long WAL may wait for the end of its WAL segment.
    pub delay: Duration,
    pub retention: Duration,
    /// How old the last snapshot may become while there is new WAL.
    pub snapshot_period: Duration,
}

/// The state that the tasks of one segment share.
pub struct Archiver {
    pub settings: ArchiveSettings,
    dir: PathBuf,
    name: Option<VolumeName>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    summary: ArchiveSummary,
    revision: u64,
    listing: ShareListing,
    /// The revisions of summary and listing in the file.
    saved_revisions: (u64, u64),
    shares: shares::ShareState,
    /// Durable positions that are not archived, and when they were first seen. Oldest first.
    waiting: VecDeque<(Lsn, Instant)>,
    turn_since: Option<Instant>,
    /// Set while the WAL is being worked on.
    busy_since: Option<Instant>,
    is_uploading_snapshot: bool,
    /// Set when the peers have reported that the volume has no archive, and that is saved.
    is_exempt: bool,
    wal_failure: Option<String>,
    snapshot_failure: Option<String>,
    wrong_clock: Option<String>,
    access_failure: Option<String>,
    /// The last panic of a task, while it is recent.
    panic: Option<(String, Instant)>,
    /// The WAL that this member has uploaded last.
    last_upload: Option<Range<Lsn>>,
    /// The values that this member has uploaded last.
    uploaded_values: Option<OwnVersions>,
    /// When a client has last asked for an upload without the delay.
    hurried_at: Option<Instant>,
}

impl State {
    fn is_urgent(&self) -> bool {
        self.hurried_at.is_some_and(|at| at.elapsed() < URGENT_FOR)
    }

    fn lag(&self) -> Duration {
        self.waiting
            .front()
            .map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    fn is_saved(&self) -> bool {
        self.saved_revisions == (self.revision, self.listing.revision)
    }

    /// Adopts the end of the WAL from a peer with a higher revision, and the rest from one with a higher listing.
    fn learn(&mut self, peer: &ArchiveReport) {
        let rank =
            |revision, summary: &ArchiveSummary| (revision, summary.archived_lsn, summary.snapshot_lsn);
        let (newest, revision) = match rank(peer.revision, &peer.summary) > rank(self.revision, &self.summary)
        {
            true => (peer.summary, peer.revision),
            false => (self.summary, self.revision),
        };
        let listed = match peer.listing.cmp(&self.listing) {
            Ordering::Less => self.summary,
            Ordering::Equal => newest,
            Ordering::Greater => {
                self.listing.clone_from(&peer.listing);
                peer.summary
            }
        };
        self.set_summary(listed.with_wal_of(&newest), revision);
    }

    fn set_summary(&mut self, summary: ArchiveSummary, revision: u64) {
        // Peers of release 0.1.0 do not pass the UUID on.
        let archive_id = summary.archive_id.or(self.summary.archive_id);
        (self.summary, self.revision) = (
            ArchiveSummary {
                archive_id,
                ..summary
            },
            revision,
        );
        self.waiting.retain(|(lsn, _)| *lsn > summary.archived_lsn);
    }
}

impl Archiver {
    /// Reads the last report of the segment in `dir`. Returns `None` if the segment is not archived. Blocks.
    pub(super) fn load(config: &NodeConfig, dir: &Path, name: Option<VolumeName>) -> Option<Archiver> {
        let mut settings = config
            .archive
            .clone()
            .filter(|_| !dir.join(DRILL_FILE).exists())?;
        settings.archive = settings.archive.counted_separately();
        // Without the file, the peers or the archive itself provide the summary.
        let saved = std::fs::read(dir.join(REPORT_FILE))
            .ok()
            .and_then(|json| serde_json::from_slice::<ArchiveReport>(&json).ok());
        let ArchiveReport {
            summary,
            revision,
            listing,
            ..
        } = saved
            .filter(|report| report.url == settings.archive.url)
            .unwrap_or_default();
        let state = Mutex::new(State {
            summary,
            revision,
            saved_revisions: (revision, listing.revision),
            listing,
            ..State::default()
        });
        Some(Archiver {
            settings,
            dir: dir.to_owned(),
            name,
            state,
        })
    }

    /// Suspends the delay for a moment. Returns whether this member has uploaded the segment's newest values.
    pub(crate) fn hurry(&self, segment: &Segment) -> bool {
        let versions = values::archived_versions(segment);
        let mut state = self.state.lock();
        state.hurried_at = Some(Instant::now());
        state.uploaded_values == Some(versions)
    }

    /// Whether a restore would not reach `durable`, an upload is under way, the archive is not found, or the report has not been saved.
    pub(super) fn has_work(&self, durable: Lsn) -> bool {
        let state = self.state.lock();
        durable.is_valid()
            && !state.is_exempt
            && (state.summary.archived_lsn < durable
                || state.summary.snapshot_lsn.is_none()
                || state.is_uploading_snapshot
                || state.access_failure.is_some()
                || state.shares.due.is_some()
                || !state.is_saved())
    }
}

/// One segment's part in the archive.
pub(super) struct Member {
    pub archiver: Arc<Archiver>,
    pub segment: Arc<Segment>,
    pub derived: Arc<Derived>,
}

/// Returns the end of the log that this segment has and that no takeover can cut.
pub(super) fn durable_end(segment: &Segment) -> Lsn {
    let view = *segment.subscribe().borrow();
    view.vdl.min(view.scl)
}

impl Member {
    /// Runs a task. If it panics, that is reported as a problem, and then passed on.
    pub(super) async fn run<T: Future<Output = ()>>(self, name: &str, task: fn(Member) -> T) {
        let (archiver, segment) = (Arc::clone(&self.archiver), Arc::clone(&self.segment));
        let Err(panic) = AssertUnwindSafe(task(self)).catch_unwind().await else {
            return;
        };
        let problem = format!("{name} has panicked: see the node's log");
        let mut state = archiver.state.lock();
        (state.panic, state.busy_since) = (Some((problem.clone(), Instant::now())), None);
        // The task may be the one that publishes reports.
        if let Some(report) = segment.archive.own() {
            segment.archive.publish(ArchiveReport {
                problem: Some(problem),
                can_upload: false,
                snapshot_share: None,
                ..report
            });
        }
        resume_unwind(panic);
    }

    /// Sleeps until it is time to check for work.
    async fn tick(&self) {
        self.segment.clock().tick(INTERVAL).await;
    }

    fn identity(&self) -> io::Result<Identity> {
        let base = self.segment.with_machine(|machine| machine.meta().base);
        let (volume, base) = self
            .segment
            .volume()
            .zip(base)
            .ok_or_else(|| io::Error::other("the segment has no base"))?;
        Ok(Identity {
            volume,
            name: self.archiver.name.clone(),
            base: base.base,
            facts: base.facts,
        })
    }

    fn summary(&self) -> ArchiveSummary {
        self.archiver.state.lock().summary
    }

    fn archived_lsn(&self) -> Lsn {
        self.summary().archived_lsn
    }

    /// Lists the archive, after beginning it if necessary, and publishes its summary.
    async fn refresh(&self) -> Result<VolumeArchive, ArchiveError> {
        let before = self.summary();
        let archive = self
            .archiver
            .settings
            .archive
            .resume(&self.identity()?, &before)
            .await?;
        let listing_revision = self.archiver.state.lock().listing.revision;
        let (mut listed, shares) = archive.summarize_shares(&archive.inventory().await?).await?;
        let has_shares = listing_revision > 0 || shares.len() > 1 || self.has_shares();
        self.publish_with_listing(|summary, listing| {
            // A peer has reported another archive meanwhile.
            if summary.archive_id != before.archive_id && !archive.may_be(summary) {
                return;
            }
            // WAL that was uploaded meanwhile counts, unless earlier WAL has been lost.
            if archive.may_be(summary)
                && (before.archived_lsn..summary.archived_lsn).contains(&listed.archived_lsn)
            {
                (listed.archived_lsn, listed.archived_at_us) = (summary.archived_lsn, summary.archived_at_us);
            }
            *summary = listed;
            if has_shares {
                let revision = listing.revision.saturating_add(1);
                *listing = ShareListing { revision, shares };
            }
        });
        if !archive.may_be(&self.summary()) {
            return Err(ArchiveError::OtherArchive(archive.url().to_owned()));
        }
        Ok(archive)
    }

    /// Changes the summary, and makes it the newest one.
    fn publish(&self, change: impl FnOnce(&mut ArchiveSummary)) {
        self.publish_with_listing(|summary, _| change(summary));
    }

    fn publish_with_listing(&self, change: impl FnOnce(&mut ArchiveSummary, &mut ShareListing)) {
        let mut state = self.archiver.state.lock();
        let (mut summary, revision) = (state.summary, state.revision.saturating_add(1));
        change(&mut summary, &mut state.listing);
        state.set_summary(summary, revision);
    }

    /// Notes an outcome in its field of the state, and logs the first of a series of failures.
    fn note(&self, field: fn(&mut State) -> &mut Option<String>, outcome: &Result<(), ArchiveError>) {
        let failure = outcome.as_ref().err().map(ToString::to_string);
        let before = std::mem::replace(field(&mut self.archiver.state.lock()), failure);
        if let (None, Err(error)) = (before, outcome) {
            tracing::warn!(node = %self.segment.settings().node, segment = %self.segment.id(), "archiving: {error}");
        }
    }
}
