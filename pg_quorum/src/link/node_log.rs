//! The log of a replica that has no writer to stream from: the durable records of its own volume, laid out as WAL again.
//!
//! ```text
//!  a voter ══▶ LogFollower ─▶ WalBuilder ─▶ queue, eventfd ─▶ the walreceiver
//! ```
//! It runs on a thread of the walreceiver's process, which calls no PostgreSQL functions. It needs no epoch, so it goes on when a relay
//! restarts, and when the volume is promoted.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use anyhow::{Context, Result};
use client::{FollowedEvent, LogFollower, WalBatch};
use tokio::sync::mpsc::{self, error::TryRecvError};
use types::{ClusterFacts, Lsn};
use wal::{WalBuilder, WalLayout, split_run};

use super::LinkSettings;
use crate::os::eventfd::EventFd;
use crate::os::thread::spawn_quiet_thread;

/// How many events may wait for the walreceiver.
const QUEUED_EVENTS: usize = 4;
/// The size at which to end a piece of WAL. A batch may be small and still stand for many segments, because of their switches.
const PIECE_BYTES: u64 = 512 << 10;

pub enum NodeEvent {
    /// The next bytes, which end with a record. There are none if only the node is alive. Its log ends at `end`.
    Wal { start: Lsn, bytes: Vec<u8>, end: Lsn },
    /// No node streams. The search continues.
    Interrupted(String),
    /// The nodes no longer have the next record.
    Gap(String),
    /// The stream has ended.
    Failed(String),
}

pub struct NodeLog {
    events: mpsc::Receiver<NodeEvent>,
    wakeup: Arc<EventFd>,
}

impl NodeLog {
    /// Begins after the record that ends at `from`.
    ///
    /// # Errors
    /// The settings cannot be used, or the process is out of resources.
    pub fn start(from: Lsn) -> Result<NodeLog> {
        let (attached, config) = LinkSettings::attached_volume()?;
        let (sender, events) = mpsc::channel(QUEUED_EVENTS);
        let wakeup = Arc::new(EventFd::new()?);
        let output = Output {
            events: sender,
            wakeup: wakeup.clone(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        spawn_quiet_thread("node log", move || {
            runtime.block_on(async {
                let follower = LogFollower::start(config, from);
                let Err(error) = output.convert(follower, attached.facts, from).await;
                // It fails only if the walreceiver has left.
                let _ = output.send(NodeEvent::Failed(format!("{error:#}"))).await;
            });
        })?;
        Ok(NodeLog { events, wakeup })
    }

    /// Returns the next event. After `None`, the descriptor becomes readable when there is one.
    pub fn try_next(&mut self) -> Option<NodeEvent> {
        self.wakeup.drain();
        match self.events.try_recv() {
            Ok(event) => Some(event),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(NodeEvent::Failed("its thread has ended".to_owned())),
        }
    }

    /// Makes the descriptor readable, for a caller that pauses before it has got `None`.
    pub fn wake(&self) {
        self.wakeup.signal();
    }

    pub fn descriptor(&self) -> RawFd {
        self.wakeup.as_raw_fd()
    }
}

/// The thread's end of the queue.
struct Output {
    events: mpsc::Sender<NodeEvent>,
    wakeup: Arc<EventFd>,
}

impl Output {
    async fn convert(
        &self,
        mut follower: LogFollower,
        facts: ClusterFacts,
        from: Lsn,
    ) -> Result<std::convert::Infallible> {
        let (mut builder, layout) = (WalBuilder::new(facts, from), WalLayout::new(&facts));
        loop {
            match follower.next().await {
                FollowedEvent::Log(offered, Some(batch)) => {
                    self.send_batch(&mut builder, layout, &batch, offered.end).await?;
                }
                FollowedEvent::Log(offered, None) => self.send_built(&mut builder, offered.end).await?,
                FollowedEvent::Interrupted(problem) => self.send(NodeEvent::Interrupted(problem)).await?,
                FollowedEvent::Gap(problem) => self.send(NodeEvent::Gap(problem)).await?,
            }
        }
    }

    async fn send_batch(
        &self,
        builder: &mut WalBuilder,
        layout: WalLayout,
        batch: &WalBatch,
        end: Lsn,
    ) -> Result<()> {
        let mut sent = builder.end();
        for record in split_run(layout, batch.previous_end, &batch.gaps, &batch.records) {
            let record = record?;
            builder.push(
                record.start,
                record.end,
                &batch.records[record.at..][..record.length],
            )?;
            if record.end == batch.end || record.end.bytes_since(sent) >= PIECE_BYTES {
                self.send_built(builder, end).await?;
                sent = record.end;
            }
        }
        anyhow::ensure!(sent == batch.end, "the records do not end at {}", batch.end);
        Ok(())
    }

    async fn send_built(&self, builder: &mut WalBuilder, end: Lsn) -> Result<()> {
        let bytes = builder.take();
        let start = Lsn(builder.end().0 - bytes.len() as u64);
        self.send(NodeEvent::Wal { start, bytes, end }).await
    }

    async fn send(&self, event: NodeEvent) -> Result<()> {
        let sent = self.events.send(event).await;
        self.wakeup.signal();
        sent.ok().context("the walreceiver has left")
    }
}
