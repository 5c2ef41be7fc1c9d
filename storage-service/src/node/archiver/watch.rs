//! The task that follows the lag and the peers, and publishes this member's report. It makes no request to the store.

use std::time::{Duration, Instant};

use quorum::segment::SegmentState;
use tokio::task::block_in_place;
use types::ArchiveReport;

use super::shares::ShareState;
use super::{DRILL_FILE, Member, REPORT_FILE, State, durable_end, turn};
use crate::disk::{Disk, RealDisk};
use crate::segment::REPORT_LIFE;

/// How long one upload of WAL may take before the next member steps in.
const STALL_PATIENCE: Duration = Duration::from_secs(30);
/// The same while bytes are flowing. Members often share a link, which a second upload only makes slower.
const SLOW_UPLOAD_LIMIT: Duration = Duration::from_mins(10);
/// How long a member may lack durable log before the next one steps in.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(2);
/// How much longer than the delay WAL may wait before that is reported as a problem.
const LAG_PATIENCE: Duration = Duration::from_secs(30);
/// How long to report a panic. The task is restarted sooner, so one that keeps panicking stays reported.
const PANIC_MEMORY: Duration = Duration::from_mins(1);
/// How often to save a report that has changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// The most positions whose age is remembered. Later WAL counts as old as the last of them.
const MAX_WAITING: usize = 4096;
const MAX_PROBLEM_BYTES: usize = 500;

impl Member {
    /// Runs until the task is aborted, or the volume turns out to have no archive.
    pub(in crate::node) async fn watch(self) {
        let (mut fit_since, mut saved_at) = (None, Instant::now());
        let mut saved_id = self.summary().archive_id;
        let view = self.segment.subscribe();
        let mut to_reach = (view.borrow().vdl, Instant::now());
        while !self.segment.archive.is_exempt() {
            let now = *view.borrow();
            if now.scl >= to_reach.0 {
                to_reach = (now.vdl, Instant::now());
            }
            let is_fit = to_reach.1.elapsed() < CATCH_UP_PATIENCE && self.has_log_and_pages();
            fit_since = is_fit.then(|| fit_since.unwrap_or_else(Instant::now));
            let before = self.segment.archive.own();
            let report = self.update_report(fit_since);
            let has_work = self.archiver.has_work(durable_end(&self.segment)) || report.problem.is_some();
            if has_work || before.as_ref() != Some(&report) {
                self.segment.clock().note_activity();
            }
            // A new archive must be known after a restart without its mount.
            if (saved_at.elapsed() >= SAVE_INTERVAL || saved_id != report.summary.archive_id)
                && !self.archiver.state.lock().is_saved()
            {
                (saved_at, saved_id) = (Instant::now(), report.summary.archive_id);
                match block_in_place(|| {
                    RealDisk.replace(
                        &self.archiver.dir.join(REPORT_FILE),
                        &serde_json::to_vec(&report)?,
                    )
                }) {
                    Ok(()) => {
                        self.archiver.state.lock().saved_revisions =
                            (report.revision, report.listing.revision)
                    }
                    Err(error) => tracing::debug!(%error, "could not save the report on the archive"),
                }
            }
            self.tick().await;
        }
        *self.archiver.state.lock() = State::default();
        while block_in_place(|| RealDisk.replace(&self.archiver.dir.join(DRILL_FILE), &[])).is_err() {
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
        self.archiver.state.lock().is_exempt = true;
    }

    fn has_log_and_pages(&self) -> bool {
        let state = self.segment.with_machine(|machine| machine.state());
        state != SegmentState::Damaged
            && durable_end(&self.segment).is_valid()
            && self.derived.base().is_some()
            && self.derived.damage().is_none()
    }

    /// Publishes and returns the report. `fit_since` is set while this member has what uploads need.
    pub(in crate::node) fn update_report(&self, fit_since: Option<Instant>) -> ArchiveReport {
        let (segment, url) = (&self.segment, self.archiver.settings.archive.url.clone());
        let (peers, durable, log_begin) = (
            segment.archive.of_peers(&url),
            durable_end(segment),
            segment.log().begin(),
        );
        let membership = segment.membership();
        let order = membership.as_ref().map(turn::order).unwrap_or_default();
        let shared = membership.filter(types::Membership::has_shares);
        let is_page_member = shared
            .as_ref()
            .is_some_and(|all| all.is_page_member(segment.id()));
        let store = fit_since.and(shared.as_ref()).and_then(|_| self.derived.share());
        let mut state = self.archiver.state.lock();
        peers.values().for_each(|peer| state.learn(peer));
        let archived = state.summary.archived_lsn;
        if state.waiting.back().map_or(archived, |(lsn, _)| *lsn) < durable {
            let merged = if state.waiting.len() >= MAX_WAITING {
                state.waiting.pop_back()
            } else {
                None
            };
            state
                .waiting
                .push_back((durable, merged.map_or_else(Instant::now, |(_, since)| since)));
        }
        let continues_archive = !is_page_member && (log_begin <= archived || !archived.is_valid());
        // The earlier members need a moment to be heard from. Even the first one must learn whether an archive has been begun.
        let is_first = order.first() == Some(&segment.id()) && (state.revision > 0 || !peers.is_empty());
        let knows_peers = fit_since.is_some_and(|since| since.elapsed() >= REPORT_LIFE || is_first);
        if knows_peers && turn::is_turn_of(segment.id(), continues_archive, &order, &peers) {
            state.turn_since.get_or_insert_with(Instant::now);
        } else {
            (state.turn_since, state.wal_failure, state.wrong_clock) = (None, None, None);
        }
        match &shared {
            Some(membership) => {
                let has_heard_peers = fit_since.is_some_and(|since| since.elapsed() >= REPORT_LIFE);
                self.take_share_turn(&mut state, membership, store.filter(|_| has_heard_peers), &peers);
            }
            None => {
                state.shares = ShareState::default();
                if state.turn_since.is_none() {
                    state.snapshot_failure = None;
                }
            }
        }
        let is_stalled = state.busy_since.is_some_and(|since| {
            let is_flowing = self.archiver.settings.archive.is_sending_to_bucket();
            since.elapsed()
                >= if is_flowing {
                    SLOW_UPLOAD_LIMIT
                } else {
                    STALL_PATIENCE
                }
        });
        // This member keeps its own turn, so WAL and retries go on even if all snapshots fail. A snapshot is no reason to
        // call in a member that would leave a gap in the WAL.
        let needs_help = shared.is_none()
            && state.snapshot_failure.is_some()
            && peers
                .values()
                .all(|peer| peer.continues_archive || !peer.can_upload);
        state.panic.take_if(|(_, at)| at.elapsed() >= PANIC_MEMORY);
        let is_broken = state.access_failure.is_some() || state.panic.is_some();
        let has_failed = is_broken || state.wal_failure.is_some();
        let report = ArchiveReport {
            url,
            summary: state.summary,
            revision: state.revision,
            can_upload: fit_since.is_some() && !is_page_member && !has_failed && !is_stalled && !needs_help,
            continues_archive,
            lag: state.lag(),
            is_overdue: self.is_overdue(&state),
            problem: self.problem(&state),
            listing: state.listing.clone(),
            snapshot_share: store.filter(|_| !is_broken && state.snapshot_failure.is_none()),
            overdue_share: self.overdue_share(&state).map(|(share, _)| share),
        };
        segment.archive.publish(report.clone());
        report
    }

    fn is_overdue(&self, state: &State) -> bool {
        state.lag() > self.archiver.settings.delay + LAG_PATIENCE
    }

    fn problem(&self, state: &State) -> Option<String> {
        let late = self
            .is_overdue(state)
            .then(|| format!("WAL has been waiting for {} seconds", state.lag().as_secs()));
        let mut problem = [
            &state.panic.as_ref().map(|(problem, _)| problem.clone()),
            &state.wal_failure,
            &state.access_failure,
            &state.snapshot_failure,
            &state.wrong_clock,
            &late,
            &self.overdue_share(state).map(|(_, problem)| problem),
        ]
        .into_iter()
        .find_map(Option::clone)?;
        problem.truncate(problem.floor_char_boundary(MAX_PROBLEM_BYTES));
        Some(problem)
    }
}
