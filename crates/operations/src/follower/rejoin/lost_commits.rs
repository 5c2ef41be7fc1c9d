//! Counts the commits in a part of a volume's log.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use archive::Timestamp;
use client::{ClientConfig, FollowedEvent, LogFollower, WalBatch, observe_volume};
use serde::Serialize;
use types::ClusterFacts;
use types::Lsn;
use wal::{Record, WalLayout, split_run, transaction_time};

/// How long to wait for the next records.
const TIMEOUT: Duration = Duration::from_secs(30);

/// `XLOG_XACT_OPMASK`, with `XLOG_XACT_COMMIT` and `XLOG_XACT_COMMIT_PREPARED` (`xact.h` 15.18).
const OPERATION_MASK: u8 = 0x70;
const COMMITS: [u8; 2] = [0x00, 0x30];

#[derive(Serialize, Debug, Default)]
pub struct LostCommits {
    count: u64,
    /// The times of the first and the last one in the log.
    first_at: Option<String>,
    last_at: Option<String>,
}

impl LostCommits {
    /// Reads a range between two ends of records, with which the volume's durable log ends.
    pub async fn read(config: &ClientConfig, range: Range<Lsn>) -> Result<LostCommits> {
        let facts = observe_volume(config).await?.facts;
        let mut stream = LogFollower::start(config.clone(), range.start);
        let (mut commits, mut at, mut moved_at) = (LostCommits::default(), range.start, Instant::now());
        while at < range.end {
            let event = tokio::time::timeout(TIMEOUT, stream.next()).await;
            match event {
                Ok(FollowedEvent::Log(_, Some(batch))) => {
                    commits.add(&facts, &batch)?;
                    (at, moved_at) = (batch.end, Instant::now());
                }
                Ok(FollowedEvent::Gap(problem)) => bail!(problem),
                Ok(FollowedEvent::Log(_, None) | FollowedEvent::Interrupted(_)) | Err(_) => {
                    ensure!(moved_at.elapsed() < TIMEOUT, "no node sends the log after {at}");
                }
            }
        }
        Ok(commits)
    }

    fn add(&mut self, facts: &ClusterFacts, batch: &WalBatch) -> Result<()> {
        let mut last = None;
        for place in split_run(
            WalLayout::new(facts),
            batch.previous_end,
            &batch.gaps,
            &batch.records,
        ) {
            let place = place?;
            let bytes = &batch.records[place.at..place.at + place.length];
            if let Some(time) = transaction_time(place.start, place.end, bytes, facts.pg_major)
                && COMMITS.contains(
                    &(Record::parse(place.start, place.end, bytes, facts.pg_major)?.info & OPERATION_MASK),
                )
            {
                let time = Timestamp::from_postgres(time);
                self.count += 1;
                self.first_at.get_or_insert_with(|| time.to_string());
                last = Some(time);
            }
        }
        self.last_at = last.map(|time| time.to_string()).or(self.last_at.take());
        Ok(())
    }
}

impl fmt::Display for LostCommits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.count, &self.first_at, &self.last_at) {
            (1, Some(at), _) => write!(f, "1 commit at {at}"),
            (count, Some(first), Some(last)) => write!(f, "{count} commits from {first} to {last}"),
            _ => write!(f, "no commit"),
        }
    }
}
