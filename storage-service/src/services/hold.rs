//! Read points that a reader holds as long as its call lasts.

use std::sync::Arc;
use std::time::Duration;

use proto::v1;
use tokio::sync::mpsc;
use tonic::Status;
use types::Lsn;

use super::read_gate::{Admission, EpochRule, blocking};
use crate::access::Grant;
use crate::node::{NoAnswer, Segments};

/// How often to check whether the reader is still there and still permitted to read.
const INTERVAL: Duration = Duration::from_secs(1);

/// An answer of `HoldReadPoint`.
pub(super) type Answer = Result<v1::HeldReadPoint, Status>;

/// Holds the read point until the reader disconnects, the epoch changes, the node stops, or too much would have to be
/// kept for it.
pub(super) async fn hold(
    segments: Arc<Segments>,
    grant: Grant,
    request: v1::HoldReadPointRequest,
    answers: mpsc::Sender<Answer>,
) {
    let last = match hold_while_admitted(&segments, grant, request, &answers).await {
        Ok(()) => return,
        Err(NoAnswer::Refused(refused)) => Ok(v1::HeldReadPoint {
            refused: Some(refused.into()),
            ..Default::default()
        }),
        Err(NoAnswer::Failed(status)) => Err(status),
    };
    // A receiver that has disconnected does not need the reason.
    let _gone = answers.send(last).await;
}

async fn hold_while_admitted(
    segments: &Arc<Segments>,
    grant: Grant,
    request: v1::HoldReadPointRequest,
    answers: &mpsc::Sender<Answer>,
) -> Result<(), NoAnswer> {
    let admission = Admission::new(segments, grant, request.context, EpochRule::Started).await?;
    let derived = &admission.open.derived;
    let at = Lsn(request.lsn);
    let segment = &admission.open.segment;
    if at <= admission.visible_end() && segment.membership().is_some_and(|it| it.has_shares()) {
        segment.demand_log(at);
    }
    admission.wait_readable(at).await?;
    let held = blocking(derived, move |derived| derived.hold(at)).await?;
    tracing::debug!(%at, "holds a read point");
    // A node that is stopping removes its base first, and a held read point must not keep its store open.
    while let Some(base) = derived.base() {
        let share = base.share.number().into();
        admission.check()?;
        held.check()?;
        // If the channel is full, the reader is not receiving. The connection's own probes detect whether it is still
        // alive.
        let is_there = !matches!(
            answers.try_send(Ok(v1::HeldReadPoint { refused: None, share })),
            Err(mpsc::error::TrySendError::Closed(_))
        );
        if !is_there || tokio::time::timeout(INTERVAL, answers.closed()).await.is_ok() {
            break;
        }
    }
    Ok(())
}
