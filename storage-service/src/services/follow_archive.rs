//! Continues a stream of `FollowLog` from the volume's archive, where the node has trimmed its log. For a promotion, a follower's
//! segment also streams the archive of its source.
//!
//! Archived WAL is durable, so it is the same as the log was. A stream holds one object of the archive at a time.

use std::time::Duration;

use archive::{ArchiveError, RecordReader};
use proto::v1;
use quorum::{Refusal, Refused};
use tokio::sync::Semaphore;
use tonic::Status;
use types::{Lsn, VolumeId};

use super::follow::{Chunks, FollowStream, RECEIVER_TIMEOUT};
use crate::node::{NoAnswer, NodeConfig};
use crate::segment::Segment;

/// How often to tell the receiver that the stream is waiting for the store.
const HEARTBEAT: Duration = Duration::from_millis(500);

/// Limits the streams of the process that read an archive, each of which holds a WAL segment.
static READERS: Semaphore = Semaphore::const_new(8);

impl FollowStream {
    /// Sends at least one archived record of `volume`, and continues until the node's log has the next one, or the archive has none.
    ///
    /// # Errors
    /// `OutOfRange` only if the archive will never have the next record.
    pub(super) async fn send_archived(&mut self, volume: VolumeId) -> Result<(), NoAnswer> {
        let Some(archiver) = self.open.archiver.clone() else {
            return Err(self.gap("the volume has no archive"));
        };
        let _turn = READERS
            .try_acquire()
            .map_err(|_| Status::resource_exhausted("the node has too many streams that read its archive"))?;
        let listing = async {
            let archive = archiver.settings.archive.open(volume).await?;
            Ok((archive.inventory().await?, archive))
        };
        let (inventory, archive) = self.wait_for_store(listing).await?;
        let base = self.open.segment.with_machine(|machine| machine.meta().base);
        if base.is_none_or(|own| own.facts.system_identifier != archive.identity.facts.system_identifier) {
            return Err(self.gap("the archive belongs to another volume"));
        }
        let from = self.position;
        let mut records = archive.records(&inventory, from..inventory.end().min(self.state()?.end));
        while self.position == from || self.position < self.open.segment.log().begin() {
            let reading = next_chunk(&mut records, self.position);
            match self.wait_for_store(reading).await? {
                Some(chunk) => self.send(self.state()?, chunk).await?,
                None if self.position == from => {
                    return Err(self.gap(&format!("the archive ends at {}", inventory.end())));
                }
                None => break,
            }
        }
        Ok(())
    }

    async fn wait_for_store<T>(
        &mut self,
        work: impl Future<Output = Result<T, ArchiveError>>,
    ) -> Result<T, NoAnswer> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(HEARTBEAT, &mut work).await {
                Ok(outcome) => return outcome.map_err(|error| self.failure(&error)),
                Err(_) => self.send(self.state()?, v1::FollowedChunk::default()).await?,
            }
        }
    }

    fn failure(&self, error: &ArchiveError) -> NoAnswer {
        match error {
            ArchiveError::Gap(_)
            | ArchiveError::NoVolume(_)
            | ArchiveError::Missing(_)
            | ArchiveError::Damaged { .. } => self.gap(&error.to_string()),
            // The store may come back, and the node's settings may be corrected.
            _ => Status::aborted(format!("could not read the archive: {error}")).into(),
        }
    }

    fn gap(&self, why: &str) -> NoAnswer {
        let message = format!("no longer has the log after {}, and {why}", self.position);
        Refused::plain(Refusal::OutOfRange, message).into()
    }
}

/// Sends the records after `from` in the archive of the segment's source, if the node may restore from it.
pub(super) async fn send_source_archive(
    config: &NodeConfig,
    segment: &Segment,
    from: Lsn,
    chunks: &Chunks,
) -> Result<(), NoAnswer> {
    let lack = |why: String| NoAnswer::from(Refused::plain(Refusal::OutOfRange, why));
    let _turn = READERS
        .try_acquire()
        .map_err(|_| Status::resource_exhausted("the node has too many streams that read its archive"))?;
    let source = segment
        .membership()
        .and_then(|membership| Some(membership.source()?.volume));
    let source = source.ok_or_else(|| lack("the volume is not a follower".to_owned()))?;
    let base = segment.with_machine(|machine| machine.meta().base);
    let mut problem = "its --restore-from and --archive name no archive of the source".to_owned();
    let own = config.archive.iter().map(|settings| &settings.archive);
    for place in config.restore_from.iter().chain(own) {
        match place.open(source).await {
            Ok(archive)
                if base.is_some_and(|own| {
                    own.facts.system_identifier == archive.identity.facts.system_identifier
                }) =>
            {
                let failure =
                    |error: ArchiveError| Status::aborted(format!("could not read the archive: {error}"));
                let inventory = archive.inventory().await.map_err(failure)?;
                let (mut records, mut position) =
                    (archive.records(&inventory, from..inventory.end().max(from)), from);
                while let Some(chunk) = next_chunk(&mut records, position).await.map_err(failure)? {
                    position = Lsn(chunk.end_lsn);
                    let sending = chunks.send_timeout(Ok(chunk), RECEIVER_TIMEOUT);
                    sending
                        .await
                        .map_err(|_| Status::cancelled("the stream is not read"))?;
                }
                return Ok(());
            }
            Ok(_) | Err(ArchiveError::NoVolume(_)) => {}
            Err(error) => problem = error.to_string(),
        }
    }
    Err(lack(problem))
}

async fn next_chunk(
    records: &mut RecordReader<'_>,
    previous_end: Lsn,
) -> Result<Option<v1::FollowedChunk>, ArchiveError> {
    let Some(run) = records.next_run().await? else {
        return Ok(None);
    };
    let bytes = Vec::from_iter(run.iter().map(|(_, _, record)| record));
    Ok(run.places().last().map(|last| v1::FollowedChunk {
        previous_end_lsn: previous_end.0,
        end_lsn: last.end.0,
        records: bytes.concat().into(),
        ..v1::FollowedChunk::default()
    }))
}
