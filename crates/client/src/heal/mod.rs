//! Carries out the decisions of `quorum::writer::heal`, beside an [`Appender`].
//!
//! * this file: the handle of the task that heals
//! * `task`: that task
//! * `holders`: its steps for page members and splits
//! * `nodes`: its requests to nodes: status, new segments, retirement of former members
//! * `maintenance`: the same for a volume without a server, and operators' orders

mod holders;
mod maintenance;
mod nodes;
mod task;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use types::SegmentId;

pub(crate) use self::maintenance::send_split_order;
pub use self::maintenance::{Maintenance, order_replacement, order_split};
pub(crate) use self::nodes::candidates_for_shares;
pub use self::nodes::{candidates, rank_nodes, rank_successors};
use self::task::Task;
use crate::{Appender, Attachment};

/// The most events to keep until they are taken.
const QUEUED_EVENTS: usize = 64;

/// A line for the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealingEvent {
    Step(String),
    /// Healing cannot continue, and keeps trying. An operator may have to act.
    Problem(String),
}

/// The progress of a segment's copy of a peer's pages. Both numbers are 0 before it has begun.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CopyProgress {
    pub copied_bytes: u64,
    pub total_bytes: u64,
}

/// The state of healing, for people.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HealingProgress {
    /// Empty if six members vote, all have their pages, and no split is under way.
    pub activity: String,
    /// The members that answer and have no pages.
    pub copies: BTreeMap<SegmentId, CopyProgress>,
    /// The version of the last membership with one set that was persisted, and whose former members were retired.
    pub settled_version: u64,
}

/// Replaces the members of an appender's volume until it is dropped. The next holder continues an unfinished change.
pub struct Healer {
    task: JoinHandle<()>,
    replace_after: watch::Sender<Option<Duration>>,
    progress: watch::Receiver<HealingProgress>,
    events: mpsc::Receiver<HealingEvent>,
}

impl Healer {
    /// Starts healing on the current tokio runtime. An epoch must not have more than one healer. Spare nodes are those of
    /// [`Appender::look_at`].
    ///
    /// `before_change` is called with each new membership before it is proposed. If it fails, nothing changes.
    pub fn start(
        appender: &Appender,
        replace_after: Option<Duration>,
        before_change: impl Fn(&Attachment) -> Result<(), String> + Send + Sync + 'static,
    ) -> Healer {
        let replace_after = watch::Sender::new(replace_after);
        let (event_sender, events) = mpsc::channel(QUEUED_EVENTS);
        let (progress_sender, progress) = watch::channel(HealingProgress {
            activity: "connecting to the members".to_owned(),
            ..HealingProgress::default()
        });
        let task = Task::new(appender.shared.clone(), Box::new(before_change), event_sender);
        Healer {
            task: tokio::spawn(task.run(replace_after.subscribe(), progress_sender)),
            replace_after,
            progress,
            events,
        }
    }

    /// Sets how long a member may be unavailable. With `None`, members are replaced only by order.
    pub fn set_replace_after(&self, replace_after: Option<Duration>) {
        self.replace_after.send_replace(replace_after);
    }

    pub fn progress(&self) -> HealingProgress {
        self.progress.borrow().clone()
    }

    /// Takes the oldest event, without waiting.
    pub fn next_event(&mut self) -> Option<HealingEvent> {
        self.events.try_recv().ok()
    }
}

impl Drop for Healer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
