//! Admission of reads: only a requester whose epoch is the one that this segment has started may read, and only as long
//! as it is.

use std::sync::Arc;
use std::time::Duration;

use proto::v1;
use quorum::{Refusal, Refused, RequestContext};
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;
use types::{Epoch, Lsn};

use crate::access::{Grant, Right};
use crate::derived::{Derived, DerivedError};
use crate::log::LogView;
use crate::node::{NoAnswer, OpenSegment, Segments};

/// How long a read waits for the copy of a database before it is refused. The reader must learn the reason before it gives up.
const COPY_WAIT: Duration = Duration::from_millis(500);

/// Whether a request must name the started epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EpochRule {
    /// The request must name the started epoch.
    Started,
    /// The request may also come from a client that has no epoch yet.
    StartedOrNone,
}

/// A reader's right to an answer, checked before the work and again before the answer is sent.
pub struct Admission {
    pub open: Arc<OpenSegment>,
    grant: Grant,
    context: RequestContext,
    rule: EpochRule,
}

impl From<DerivedError> for NoAnswer {
    fn from(error: DerivedError) -> Self {
        match &error {
            DerivedError::NoBase
            | DerivedError::NoPages(_)
            | DerivedError::NoSnapshot(_)
            | DerivedError::OtherShare { .. }
            | DerivedError::TooOld { .. }
            | DerivedError::NotIndexed { .. }
            | DerivedError::Log { .. } => {
                NoAnswer::Refused(Refused::plain(Refusal::OutOfRange, error.to_string()))
            }
            DerivedError::Damaged(_) | DerivedError::Wal(_) => {
                tracing::error!(%error, "a read failed");
                NoAnswer::Refused(Refused::plain(Refusal::Damaged, error.to_string()))
            }
            DerivedError::Import(_) => NoAnswer::Failed(Status::failed_precondition(error.to_string())),
            DerivedError::Store(_) | DerivedError::Panicked => {
                tracing::error!(%error, "a read failed");
                NoAnswer::Failed(Status::internal(error.to_string()))
            }
            DerivedError::Stopping => NoAnswer::Failed(Status::unavailable(error.to_string())),
        }
    }
}

impl Admission {
    /// Finds a request's segment, and checks its context.
    ///
    /// # Errors
    /// The context is invalid, or gives no right to an answer here.
    pub async fn new(
        segments: &Arc<Segments>,
        grant: Grant,
        context: Option<v1::Context>,
        rule: EpochRule,
    ) -> Result<Admission, NoAnswer> {
        let context = context.ok_or_else(|| Status::invalid_argument("the context is missing"));
        let context = RequestContext::try_from(context?)?;
        grant.may(Right::Read, context.volume)?;
        let admission = Admission {
            open: segments.find(&context).await?,
            grant,
            context,
            rule,
        };
        admission.check()?;
        Ok(admission)
    }

    /// Repeats the check. An answer may be sent only if nothing has changed while it was built.
    ///
    /// # Errors
    /// The same as for [`Admission::new`].
    pub fn check(&self) -> Result<(), NoAnswer> {
        self.grant.may(Right::Read, self.context.volume)?;
        let segment = &self.open.segment;
        segment.check_context(&self.context)?;
        segment.with_machine(|machine| machine.check_undamaged(segment.now()))?;
        Ok(check_epoch(self.context.epoch, self.rule, &self.view())?)
    }

    pub fn view(&self) -> LogView {
        *self.open.segment.subscribe().borrow()
    }

    /// Returns the last position that the requester may see. Only the writer may see log that is not durable in the
    /// quorum.
    pub fn visible_end(&self) -> Lsn {
        if self.grant.could_write(self.context.volume) {
            Lsn::MAX
        } else {
            self.view().vdl
        }
    }

    /// Waits, for a bounded time, until the requester may see `at` and it is indexed. Returns the LSN up to which the
    /// requester can then read.
    ///
    /// # Errors
    /// `at` is still not readable after that time.
    pub async fn wait_readable(&self, at: Lsn) -> Result<Lsn, Refused> {
        let derived = &self.open.derived;
        let patience = derived.read_wait();
        let mut view = self.open.segment.subscribe();
        // The writer reports the VDL to each segment with its next message.
        if self.visible_end() < at {
            let durable = view.wait_for(|view| view.vdl >= at);
            let is_durable = matches!(tokio::time::timeout(patience, durable).await, Ok(Ok(_)));
            if !is_durable {
                let message = format!(
                    "{at} was requested, but this node only knows the log to be durable up to {}",
                    self.view().vdl
                );
                return Err(Refused::plain(Refusal::OutOfRange, message));
            }
        }
        let mut left = patience;
        let indexed = loop {
            let wait = left.min(COPY_WAIT);
            left -= wait;
            let indexed = derived.wait_indexed(at, wait).await;
            if indexed >= at {
                return Ok(indexed.min(self.visible_end()));
            }
            if derived.is_copying_database() {
                let message = format!("{at} was requested, but this node is copying a database at {indexed}");
                return Err(Refused::plain(Refusal::Copying, message));
            }
            if left.is_zero() {
                break indexed;
            }
        };
        let stalled = derived.stats().stalled;
        let because = stalled.map_or_else(String::new, |reason| format!(": {reason}"));
        Err(Refused::plain(
            Refusal::OutOfRange,
            format!("{at} was requested, but this node has indexed the log only up to {indexed}{because}"),
        ))
    }

    pub fn has_epoch(&self) -> bool {
        self.context.epoch.is_some()
    }
}

fn check_epoch(epoch: Epoch, rule: EpochRule, view: &LogView) -> Result<(), Refused> {
    if epoch == view.started && epoch.is_some() {
        return Ok(());
    }
    if epoch == Epoch::NONE && rule == EpochRule::StartedOrNone {
        return Ok(());
    }
    let (reason, message) = if epoch < view.started.max(view.promised) {
        let message = format!("epoch {epoch} has been superseded by epoch {}", view.promised);
        (Refusal::LowerEpoch, message)
    } else {
        let message = format!("epoch {epoch} is not started here");
        (Refusal::NotStarted, message)
    };
    Err(Refused {
        promised: view.promised,
        ..Refused::plain(reason, message)
    })
}

/// How long a receiver may accept nothing before it is given up, because the data that was read for it occupies memory.
const RECEIVER_PATIENCE: Duration = Duration::from_secs(60);

/// Sends a value from a thread that may block. Returns false if the receiver has disconnected or accepts nothing.
pub fn send<T>(receiver: &mpsc::Sender<T>, value: T) -> bool {
    let sent = receiver.send_timeout(value, RECEIVER_PATIENCE);
    tokio::runtime::Handle::current().block_on(sent).is_ok()
}

/// Limits how many answers of many messages are processed at a time in the process. Each of them holds a thread that
/// may block, of which the runtime has a limited number, and slow receivers hold it for long.
static LONG_ANSWERS: Semaphore = Semaphore::const_new(64);

/// Does the same as [`blocking`] for an answer of many messages. If there are too many of them, it waits for its turn.
///
/// # Errors
/// The same as for [`blocking`].
pub async fn blocking_long<T: Send + 'static>(
    derived: &Arc<Derived>,
    read: impl FnOnce(&Derived) -> Result<T, DerivedError> + Send + 'static,
) -> Result<T, NoAnswer> {
    let turn = LONG_ANSWERS.acquire().await;
    let _turn = turn.map_err(|error| NoAnswer::Failed(Status::internal(error.to_string())))?;
    blocking(derived, read).await
}

/// Runs `read` on the derived state, on a thread that may block.
///
/// # Errors
/// The error that `read` returns, or an internal error if it panicked.
pub async fn blocking<T: Send + 'static>(
    derived: &Arc<Derived>,
    read: impl FnOnce(&Derived) -> Result<T, DerivedError> + Send + 'static,
) -> Result<T, NoAnswer> {
    let derived = Arc::clone(derived);
    match tokio::task::spawn_blocking(move || read(&derived)).await {
        Ok(result) => Ok(result?),
        Err(error) => Err(NoAnswer::Failed(Status::internal(error.to_string()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn epoch(number: u64) -> Epoch {
        Epoch {
            number,
            writer: Uuid::from_u128(number.into()),
        }
    }

    fn refusal(asks: Epoch, rule: EpochRule, promised: u64, started: u64) -> Option<Refusal> {
        let view = LogView {
            scl: Lsn(100),
            vdl: Lsn(100),
            pgmrpl: Lsn::INVALID,
            promised: epoch(promised),
            started: epoch(started),
        };
        check_epoch(asks, rule, &view).err().map(|refused| refused.reason)
    }

    #[test]
    fn only_the_started_epoch_reads() {
        assert_eq!(refusal(epoch(3), EpochRule::Started, 3, 3), None);
        assert_eq!(
            refusal(epoch(3), EpochRule::Started, 4, 3),
            None,
            "the volume is not taken before the start"
        );
        assert_eq!(
            refusal(epoch(3), EpochRule::Started, 4, 4),
            Some(Refusal::LowerEpoch)
        );
        assert_eq!(
            refusal(epoch(4), EpochRule::Started, 4, 3),
            Some(Refusal::NotStarted)
        );
    }

    #[test]
    fn who_has_no_epoch_reads_only_where_none_is_needed() {
        assert_eq!(
            refusal(Epoch::NONE, EpochRule::Started, 3, 3),
            Some(Refusal::LowerEpoch)
        );
        assert_eq!(refusal(Epoch::NONE, EpochRule::StartedOrNone, 3, 3), None);
        assert!(refusal(Epoch::NONE, EpochRule::Started, 0, 0).is_some());
    }
}
