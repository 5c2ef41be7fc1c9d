//! Reads what storage derives besides pages: compute images, WAL and pg_control.

mod control;
mod image;
mod redo_point;
mod wal;

pub use control::control_file;
pub use image::{ImageEvent, ImageReader, compute_image};
pub use redo_point::redo_point;
pub use wal::{WalChunk, WalReader, read_wal};

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use types::{Epoch, Lsn, SegmentMember, VolumeId};

use crate::channel::NodeClient;
use crate::probe::{WaitFor, probe_nodes, status};
use crate::{Attachment, ConfigError, LocateError, Timeouts, Transport};

/// How long to pause before asking the segments again when all of them have failed.
const PAUSE: Duration = Duration::from_millis(200);

/// Why state could not be read, although each segment was asked repeatedly.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StateError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("no storage node could answer:\n{}", .0.join("\n"))]
    NoAnswer(Vec<String>),
    #[error(transparent)]
    NotFound(#[from] LocateError),
    #[error("the log has no checkpoint record at {0}")]
    NoCheckpoint(Lsn),
    #[error("the volume's log cannot be read: {0}")]
    BadLog(#[from] ::wal::WalError),
}

/// The segments of an attachment, to be asked one after the other until time runs out. Segments that answer and have
/// started the epoch come first, and the nearest of them before all.
struct Rotation {
    segments: Vec<(SegmentMember, NodeClient)>,
    volume: VolumeId,
    epoch: Epoch,
    timeouts: Timeouts,
    is_ordered: bool,
    waiting: VecDeque<usize>,
    failures: Vec<String>,
    deadline: Instant,
}

impl Rotation {
    fn new(attachment: &Attachment, transport: &Transport) -> Result<Rotation, ConfigError> {
        let segments = attachment
            .membership
            .members
            .iter()
            .map(|member| Ok((member.clone(), NodeClient::new(&member.address, transport)?)))
            .collect::<Result<Vec<_>, ConfigError>>()?;
        Ok(Rotation {
            waiting: VecDeque::new(),
            segments,
            volume: attachment.volume,
            epoch: attachment.epoch,
            timeouts: transport.timeouts,
            is_ordered: false,
            failures: Vec::new(),
            deadline: Instant::now() + transport.timeouts.quorum,
        })
    }

    /// Returns the next segment to ask.
    async fn next(&mut self) -> Result<(SegmentMember, NodeClient), StateError> {
        if !self.is_ordered {
            self.is_ordered = true;
            let order = tokio::select! {
                biased;
                Some(nearest) = self.nearest() => return Ok(self.segments[nearest].clone()),
                order = self.order() => order,
            };
            self.waiting = order;
        }
        if self.waiting.is_empty() {
            if Instant::now() >= self.deadline {
                return Err(StateError::NoAnswer(std::mem::take(&mut self.failures)));
            }
            tokio::time::sleep(PAUSE).await;
            self.waiting = self.order().await;
            self.failures.clear();
        }
        let index = self.waiting.pop_front().unwrap_or_default();
        Ok(self.segments[index].clone())
    }

    /// Returns the segment that is the first to report the epoch as started. This waits for no far or lost zone.
    async fn nearest(&self) -> Option<usize> {
        let mut answers = FuturesUnordered::new();
        for (index, (member, node)) in self.segments.iter().enumerate() {
            answers.push(async move {
                let answer = status(node, Some(self.volume), &self.timeouts).await.ok()?;
                (answer.segment(member.segment)?.started == self.epoch).then_some(index)
            });
        }
        loop {
            if let Some(index) = answers.next().await? {
                return Some(index);
            }
        }
    }

    async fn order(&self) -> VecDeque<usize> {
        let nodes: Vec<NodeClient> = self.segments.iter().map(|(_, node)| node.clone()).collect();
        let reports = probe_nodes(&nodes, Some(self.volume), &self.timeouts, WaitFor::Most).await;
        let has_started = |index: usize| {
            let status = reports[index].segment(self.segments[index].0.segment);
            status.is_some_and(|status| status.started == self.epoch)
        };
        let mut order: Vec<usize> = (0..nodes.len()).collect();
        order.sort_by_key(|index| !has_started(*index));
        order.into()
    }

    fn failed(&mut self, member: &SegmentMember, error: impl std::fmt::Display) {
        self.failures
            .push(format!("{} ({}) {error}", member.node, member.address));
    }

    /// Restarts the timeout, because something was read.
    fn succeeded(&mut self, timeouts: &Timeouts) {
        self.deadline = Instant::now() + timeouts.quorum;
    }
}
