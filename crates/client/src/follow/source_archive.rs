//! Before a promotion, appends the log that the source has archived but the follower has not received. The follower's own nodes
//! read the archive, as they did when it was created.

use std::time::Duration;

use proto::v1;
use quorum::RequestContext;
use tonic::metadata::MetadataValue;
use types::{Epoch, Lsn, SegmentMember};

use super::HeldVolume;
use super::hold::BACKLOG_BYTES;
use crate::channel::NodeClient;
use crate::error::within;
use crate::{CallError, WalBatch};

/// How long to wait for a chunk. The store may be lost with the source's region.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Appends as much as one of the nodes can read. The caller must wait until it is durable.
///
/// # Errors
/// The reason why the archive may have more.
pub(super) async fn append_archived(held: &HeldVolume) -> Result<(), String> {
    let (volume, membership) = (held.attachment.volume, &held.attachment.membership);
    // The archive has no lineage, so it must not contain the log of a promotion that the follower has missed.
    if membership.source().map(|source| source.volume) != Some(membership.lineage(volume).primary()) {
        return Err("the follower has not seen its source write as the primary".to_owned());
    }
    let mut problem = String::new();
    for member in &membership.members {
        let Err(error) = append_from(held, member).await else {
            return Ok(());
        };
        problem = format!("{} {error}", member.node);
        if matches!(error, CallError::TimedOut(CHUNK_TIMEOUT)) {
            break;
        }
    }
    Err(problem)
}

async fn append_from(held: &HeldVolume, member: &SegmentMember) -> Result<(), CallError> {
    let (appender, transport) = (&held.appender, &held.config.transport);
    let node = NodeClient::new(&member.address, transport)
        .map_err(|error| CallError::Unreachable(error.to_string()))?;
    let context = RequestContext {
        epoch: Epoch::NONE,
        ..held.attachment.context(member.segment)
    };
    let mut request = tonic::Request::new(v1::FollowLogRequest {
        context: Some(context.into()),
        from_lsn: appender.appended_to().0,
    });
    let asked = MetadataValue::from_static("1");
    request.metadata_mut().insert(proto::SOURCE_ARCHIVE_HEADER, asked);
    let mut chunks = within(transport.timeouts.connect, node.wal().follow_log(request)).await?;
    loop {
        let chunk = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
        let Some(chunk) = chunk.map_err(|_| CallError::TimedOut(CHUNK_TIMEOUT))?? else {
            return Ok(());
        };
        if let Some(refused) = chunk.refused {
            return Err(CallError::refusal(refused));
        }
        if !chunk.lineage.is_empty() {
            return Err(CallError::Incompatible(
                "its quorumd is older than 0.3.0".to_owned(),
            ));
        }
        let (previous_end, end) = (appender.appended_to(), Lsn(chunk.end_lsn));
        if chunk.previous_end_lsn != previous_end.0 || end <= previous_end {
            return Err(CallError::Malformed(format!(
                "records up to {end} do not follow {previous_end}"
            )));
        }
        appender.append(WalBatch {
            previous_end,
            end,
            records: chunk.records,
            gaps: chunk.gaps,
        });
        let durable = held.wait_durable(Lsn(previous_end.0.saturating_sub(BACKLOG_BYTES)));
        durable
            .await
            .map_err(|error| CallError::Broken(error.to_string()))?;
    }
}
