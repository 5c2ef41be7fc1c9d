//! Finds a time in a volume's log. The log is read from its end backward, so the cost grows with the distance.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use archive::Timestamp;
use client::{Attachment, ClientConfig, locate_volume, observe_volume, read_wal};
use quorum::follow::FollowerState;
use types::Lsn;
use wal::{Record, Rmgr, WalSplitter, first_record_boundary, transaction_time};

use crate::archive::health::volume_end;

/// The most WAL to go back at a time.
const STEP_BYTES: u64 = 16 << 20;
/// How long to wait for the nodes to learn that the last commit is durable, and how often to ask.
const VDL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);
/// How long a commit may take to show in the end that a source offers to its followers.
const SOURCE_DELAY: Duration = Duration::from_secs(1);

/// A `TimestampTz` after every transaction: about the year 4000.
const FAR_FUTURE: i64 = 1 << 56;

/// The nodes' log does not reach back to this time.
#[derive(Debug, thiserror::Error)]
#[error(
    "could not read the log back to the last transaction before {0}; `quorumctl volume restore` reaches further"
)]
pub struct LogGone(Timestamp);

/// The end of a follower's log may be older than this time.
#[derive(Debug, thiserror::Error)]
#[error(
    "the volume is a follower, and may lack commits from before {0}: use the primary, or wait until the follower has caught up"
)]
pub struct FollowerBehind(pub Timestamp);

/// The part of the log that has been searched.
struct Search {
    time: Timestamp,
    /// The end of the record before the earliest transaction that ended after the time.
    before_later: Option<Lsn>,
    /// The end of the last transaction before that one.
    last_end: Option<Lsn>,
    last_time: Option<Timestamp>,
    /// Whether a database is created or dropped between the two, which takes effect before the commit.
    changes_database: bool,
}

/// Returns the positions at which the volume has exactly the transactions before the first one that ended after `time`.
pub async fn find(config: &ClientConfig, time: Timestamp) -> Result<RangeInclusive<Lsn>> {
    let has_heard = has_heard_source(config, time).await?;
    let (volume, is_complete) = observe_all_commits(config).await?;
    let (search, last_end) = search_back(&volume, config, time).await?;
    if search.before_later.is_none() {
        ensure!(time <= Timestamp::now(), "{time} has not been reached");
        ensure!(has_heard, FollowerBehind(time));
        ensure!(
            is_complete,
            "the end of the log is not known to be durable: start the volume's writer, or leave out --time"
        );
    }
    let limit = search.before_later.unwrap_or(volume.vdl);
    Ok(last_end..=if search.changes_database { last_end } else { limit })
}

/// Returns when the last transaction at or below `end` has ended.
pub async fn last_transaction(config: &ClientConfig, end: Lsn) -> Result<Timestamp> {
    let volume = Attachment {
        vdl: end,
        ..observe_volume(config).await?
    };
    let (search, _) = search_back(&volume, config, Timestamp::from_postgres(FAR_FUTURE)).await?;
    search.last_time.context("the log has no transaction")
}

/// Searches from the VDL back to the last transaction that ended at or before `time`, and returns its end.
async fn search_back(volume: &Attachment, config: &ClientConfig, time: Timestamp) -> Result<(Search, Lsn)> {
    let mut transport = config.transport.clone();
    // Log that is no longer kept does not come back.
    transport.timeouts.quorum = Duration::ZERO;
    let mut search = Search {
        time,
        before_later: None,
        last_end: None,
        last_time: None,
        changes_database: false,
    };
    let step = STEP_BYTES.min(volume.facts.wal_segment_bytes.into());
    let (mut start, mut unsearched) = (volume.vdl, Vec::new());
    loop {
        let gone = || LogGone(time);
        let end = start;
        start = Lsn(end.0.checked_sub(1).with_context(gone)? / step * step);
        let (mut reader, mut wal) = (read_wal(volume, start, end, &transport)?, Vec::new());
        while let Some(chunk) = reader.next().await.with_context(gone)? {
            wal.extend_from_slice(&chunk.wal);
        }
        wal.append(&mut unsearched);
        if let Some(boundary) = first_record_boundary(&volume.facts, start, &wal) {
            search.prepend(
                volume,
                boundary,
                wal.split_off(boundary.bytes_since(start) as usize),
            )?;
        }
        unsearched = wal;
        if let Some(last_end) = search.last_end {
            return Ok((search, last_end));
        }
    }
}

/// Whether the volume is a primary, or has all that its primary had at some moment after `time`.
pub async fn has_heard_source(config: &ClientConfig, time: Timestamp) -> Result<bool> {
    let began = Instant::now();
    loop {
        let located = locate_volume(config).await?;
        let Some(source) = located.membership.source() else {
            return Ok(true);
        };
        // A source that is a follower itself may lag too.
        let is_direct = located.membership.lineage(located.volume).primary() == source.volume;
        let relay = located
            .relay_report()
            .filter(|relay| is_direct && relay.is_current());
        let Some(relay) = relay.filter(|relay| relay.report.state == FollowerState::Streaming) else {
            return Ok(false);
        };
        let uncertainty = relay.age + relay.report.source_silence + relay.report.lag + SOURCE_DELAY;
        if Timestamp::now().since(time) >= uncertainty {
            return Ok(true);
        }
        if began.elapsed() >= VDL_TIMEOUT {
            return Ok(false);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Also returns whether the VDL covers everything that was acknowledged before the call.
async fn observe_all_commits(config: &ClientConfig) -> Result<(Attachment, bool)> {
    let (end, began) = (volume_end(&locate_volume(config).await?), Instant::now());
    loop {
        let volume = observe_volume(config).await?;
        let is_complete = end.is_some_and(|end| volume.vdl >= end);
        if is_complete || began.elapsed() >= VDL_TIMEOUT {
            return Ok((volume, is_complete));
        }
        tokio::time::sleep(POLL).await;
    }
}

impl Search {
    /// Takes in the WAL that comes before all that has been searched.
    fn prepend(&mut self, volume: &Attachment, mut at: Lsn, wal: Vec<u8>) -> Result<()> {
        let (major, mut records) = (volume.facts.pg_major, WalSplitter::new(volume.facts, at));
        records.feed(wal.into());
        let mut changes_database = false;
        while let Some(record) = records.next_record()? {
            match transaction_time(record.start, record.end, &record.bytes, major)
                .map(Timestamp::from_postgres)
            {
                Some(time) if time > self.time => {
                    (self.before_later, self.changes_database) = (Some(at), false);
                    break;
                }
                Some(time) => {
                    (self.last_end, self.last_time, changes_database) = (Some(record.end), Some(time), false)
                }
                None => {
                    changes_database |=
                        Record::decode(&record, major).is_ok_and(|record| record.rmgr == Rmgr::Database)
                }
            }
            at = record.end;
        }
        self.changes_database |= changes_database;
        Ok(())
    }
}
