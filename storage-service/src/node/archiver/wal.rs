//! The task that uploads WAL: each WAL segment when it is complete, and the rest when it has waited for the delay.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use archive::{ArchiveError, DurableWal, Timestamp, VolumeArchive, check_clock};
use tokio::task::block_in_place;
use types::Lsn;
use wal::WalBuilder;

use super::values::NotedValues;
use super::{INTERVAL, Member, durable_end};
use crate::log::LogRecords;

/// How long to wait for a peer with a longer log before leaving a gap.
const GAP_PATIENCE: Duration = Duration::from_secs(60);
/// The longest pause after a failure.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(4);
/// Bytes of records to read at a time.
const READ_BYTES: usize = 1 << 20;

impl Member {
    /// Runs until the task is aborted.
    pub(in crate::node) async fn upload_wal(self) {
        let (mut pause, mut values) = (INTERVAL, self.note_values());
        loop {
            if !self.are_values_due(&values) && !self.is_wal_due() {
                self.tick().await;
                continue;
            }
            self.archiver.state.lock().busy_since = Some(Instant::now());
            let outcome = self.upload_next(&mut values).await;
            self.archiver.state.lock().busy_since = None;
            self.note(|state| &mut state.wal_failure, &outcome);
            if outcome.is_ok() {
                pause = INTERVAL;
            } else {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(MAX_RETRY_PAUSE);
            }
        }
    }

    fn is_wal_due(&self) -> bool {
        let Some(base) = self.derived.base() else {
            return false;
        };
        let durable = durable_end(&self.segment);
        let mut state = self.archiver.state.lock();
        let archived = state.summary.archived_lsn;
        if archived >= durable {
            // A peer has done what has failed here.
            state.wal_failure = None;
        }
        let has_waited =
            archived < durable && (state.is_urgent() || state.lag() >= self.archiver.settings.delay);
        state.turn_since.is_some() && (has_waited || base.facts.wal_segment(archived).end <= durable)
    }

    /// Uploads one object. This usually needs no listing, so its time does not depend on the size of the archive.
    async fn upload_next(&self, values: &mut NotedValues) -> Result<(), ArchiveError> {
        let archive = match self.archiver.settings.archive.claimed(&self.identity()?).await? {
            Some(archive) if self.archived_lsn() >= self.range().start && self.has_end(&archive).await? => {
                archive
            }
            _ => self.refresh().await?,
        };
        self.upload_values(&archive, values).await?;
        self.wait_for_longer_logs().await;
        let (durable, archived) = (self.range(), self.archived_lsn());
        // The archive begins where the first snapshot will, and not with all the log that a clone has inherited.
        let start = durable.start.max(if archived.is_valid() {
            archived
        } else {
            self.derived.log_floor()
        });
        if start >= durable.end || !self.is_wal_due() {
            tokio::time::sleep(INTERVAL).await;
            return Ok(());
        }
        let _permit = match &self.derived.settings().memory {
            Some(budget) => budget.uploads.acquire().await.ok(),
            None => None,
        };
        let uploaded = archive.upload_wal(self, start..durable.end).await?;
        self.archiver.state.lock().last_upload = Some(uploaded.range.clone());
        if uploaded.is_new {
            self.note(
                |state| &mut state.wrong_clock,
                &check_clock(uploaded.object.written, Timestamp::now()),
            );
        }
        if archived.is_valid() && archived < start {
            tracing::warn!(
                node = %self.segment.settings().node,
                volume = %archive.identity.volume,
                "the archive has a gap: the WAL from {archived} to {start} is no longer kept; a new snapshot follows"
            );
            return self.refresh().await.map(drop);
        }
        self.publish(|summary| {
            // A listing may have found WAL lost meanwhile, which then comes first.
            if archive.may_be(summary) && (archived..uploaded.range.end).contains(&summary.archived_lsn) {
                summary.archived_lsn = uploaded.range.end;
                summary.archived_at_us = Some(uploaded.object.written.0);
                summary.bytes = summary.bytes.saturating_add(uploaded.object.bytes);
            }
        });
        Ok(())
    }

    /// Whether one request shows that this is the reported archive, and that it has the last WAL that was reported.
    async fn has_end(&self, archive: &VolumeArchive) -> Result<bool, ArchiveError> {
        let (summary, last_upload) = (self.summary(), self.archiver.state.lock().last_upload.clone());
        let last_segment = archive
            .identity
            .facts
            .wal_segment(Lsn(summary.archived_lsn.0.saturating_sub(1)));
        let mut candidates = last_upload.into_iter().chain([last_segment]);
        match candidates.find(|range| range.end == summary.archived_lsn) {
            Some(last) if archive.id() == summary.archive_id => archive.has_wal_object(&last).await,
            _ => Ok(false),
        }
    }

    /// Before leaving a gap, waits for the peers that still have that log, or that have not been heard from.
    async fn wait_for_longer_logs(&self) {
        let began = Instant::now();
        while began.elapsed() < GAP_PATIENCE
            && self.archived_lsn().is_valid()
            && self.archived_lsn() < self.range().start
        {
            let mut peers = self.segment.archive.of_peers(&self.archiver.settings.archive.url);
            let membership = self.segment.membership();
            peers.retain(|peer, _| !membership.as_ref().is_some_and(|all| all.is_page_member(*peer)));
            let members = membership.map_or(0, |membership| membership.members.len());
            if peers.len() + 1 >= members && peers.values().all(|peer| !peer.continues_archive) {
                return;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn read_log(&self, range: Range<Lsn>, wal: &mut Vec<u8>) -> io::Result<()> {
        let (log, gone) = (self.segment.log(), || {
            io::Error::other(format!("the log does not have {range:?}"))
        });
        let from = Some(log.record_end_before(range.start))
            .filter(|from| *from <= range.start)
            .ok_or_else(gone)?;
        let base = self
            .segment
            .with_machine(|machine| machine.meta().base)
            .ok_or_else(gone)?;
        let mut builder = WalBuilder::new(base.facts, from);
        while builder.end() < range.end {
            let (at, mut records) = (builder.end(), LogRecords::default());
            log.read_records(at, READ_BYTES, &mut records)?;
            records.end().ok_or_else(gone)?;
            for record in records.iter() {
                builder
                    .push(record.start, record.end, record.bytes)
                    .map_err(io::Error::other)?;
            }
            let piece = builder.take();
            let offset = |lsn: Lsn| piece.len().min(lsn.bytes_since(at) as usize);
            wal.extend_from_slice(&piece[offset(range.start)..offset(range.end)]);
        }
        Ok(())
    }
}

/// The WAL comes from the log itself, so that the archive does not wait for indexing. Only that of an import is in the store.
impl DurableWal for Member {
    fn range(&self) -> Range<Lsn> {
        let begin = self.segment.log().begin();
        let imported = block_in_place(|| self.derived.wal_start(begin));
        imported.map_or(begin, |start| start.min(begin))..durable_end(&self.segment)
    }

    fn read(&self, range: Range<Lsn>) -> io::Result<Vec<u8>> {
        let mut wal = Vec::with_capacity(range.end.bytes_since(range.start) as usize);
        let in_log = self.segment.log().begin().clamp(range.start, range.end);
        if range.start < in_log {
            let mut add = |_, piece: Vec<u8>| {
                wal.extend(piece);
                true
            };
            self.derived
                .read_wal(range.start, in_log, &mut add)
                .map_err(io::Error::other)?;
        }
        if in_log < range.end {
            self.read_log(in_log..range.end, &mut wal)?;
        }
        Ok(wal)
    }
}
