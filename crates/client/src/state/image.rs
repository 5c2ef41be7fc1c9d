//! A volume's content at an LSN, except for relation pages.

use proto::v1;
use tonic::Streaming;
use types::{ContentItem, Lsn, SegmentMember, SlruKind};

use super::{Rotation, StateError};
use crate::error::within;
use crate::{Attachment, CallError, Timeouts, Transport};

/// One step of reading an image.
#[derive(Clone, PartialEq, Debug)]
pub enum ImageEvent {
    /// The image begins, or begins again at another segment. In that case, everything before is void.
    Begin {
        /// The start of the last record before the requested LSN: the back link of the next record to be written.
        last_record_lsn: Lsn,
    },
    Items(Vec<ContentItem>),
}

/// Reads a compute image. If a segment fails, begins again at the next one.
pub struct ImageReader {
    attachment: Attachment,
    lsn: Lsn,
    timeouts: Timeouts,
    rotation: Rotation,
    stream: Option<Open>,
    is_finished: bool,
    omits_old_slru_files: bool,
    omitted: Vec<(SlruKind, u32)>,
}

struct Open {
    member: SegmentMember,
    chunks: Streaming<v1::ComputeImageChunk>,
    has_begun: bool,
    items: Vec<ContentItem>,
}

/// One message of an image.
struct Chunk {
    last_record_lsn: Lsn,
    items: Vec<ContentItem>,
    omitted: Vec<(SlruKind, u32)>,
}

impl TryFrom<v1::ComputeImageChunk> for Chunk {
    type Error = CallError;
    fn try_from(wire: v1::ComputeImageChunk) -> Result<Chunk, CallError> {
        let mut omitted = Vec::new();
        for v1::SlruFiles { slru, numbers } in wire.omitted {
            let kind = u8::try_from(slru).ok().and_then(SlruKind::from_number);
            let kind =
                kind.ok_or_else(|| CallError::Malformed(format!("files of the unknown SLRU {slru}")))?;
            omitted.extend(numbers.into_iter().map(|number| (kind, number)));
        }
        let items = wire.items.into_iter().map(ContentItem::try_from);
        Ok(Chunk {
            last_record_lsn: Lsn(wire.last_record_lsn),
            items: items.collect::<Result<_, _>>()?,
            omitted,
        })
    }
}

/// Reads the image at `lsn`, which must be the end of a record at or below the VDL.
///
/// # Errors
/// Only if a member's address is invalid. Other errors come from [`ImageReader::next`].
pub fn compute_image(
    attachment: &Attachment,
    lsn: Lsn,
    transport: &Transport,
) -> Result<ImageReader, StateError> {
    Ok(ImageReader {
        rotation: Rotation::new(attachment, transport)?,
        attachment: attachment.clone(),
        lsn,
        timeouts: transport.timeouts,
        stream: None,
        is_finished: false,
        omits_old_slru_files: false,
        omitted: Vec::new(),
    })
}

impl ImageReader {
    /// Lets the node omit all files of an SLRU between the first and the last one in use. Older nodes omit none.
    #[must_use]
    pub fn without_old_slru_files(mut self) -> ImageReader {
        self.omits_old_slru_files = true;
        self
    }

    /// Returns the SLRU and the number of each omitted file, once the image has ended.
    pub fn omitted_slru_files(&self) -> &[(SlruKind, u32)] {
        &self.omitted
    }

    /// Returns the next step, or `None` at the end.
    ///
    /// # Errors
    /// If no segment could answer for `timeouts.quorum`.
    pub async fn next(&mut self) -> Result<Option<ImageEvent>, StateError> {
        while !self.is_finished {
            let mut open = match self.stream.take() {
                Some(open) => open,
                None => self.open().await?,
            };
            if !open.items.is_empty() {
                let items = std::mem::take(&mut open.items);
                self.stream = Some(open);
                return Ok(Some(ImageEvent::Items(items)));
            }
            match self.chunk(&mut open).await {
                Ok(None) if open.has_begun => self.is_finished = true,
                Ok(None) => self.rotation.failed(&open.member, "sent an empty image"),
                Ok(Some(chunk)) => {
                    self.rotation.succeeded(&self.timeouts);
                    open.items = chunk.items;
                    self.omitted.extend(chunk.omitted);
                    let is_first = !std::mem::replace(&mut open.has_begun, true);
                    self.stream = Some(open);
                    if is_first {
                        return Ok(Some(ImageEvent::Begin {
                            last_record_lsn: chunk.last_record_lsn,
                        }));
                    }
                }
                Err(error) => self.rotation.failed(&open.member, error),
            }
        }
        Ok(None)
    }

    async fn open(&mut self) -> Result<Open, StateError> {
        self.omitted.clear();
        loop {
            let (member, node) = self.rotation.next().await?;
            let request = v1::GetComputeImageRequest {
                context: Some(self.attachment.context(member.segment).into()),
                lsn: self.lsn.0,
                control_file_only: false,
                omit_old_slru_files: self.omits_old_slru_files,
            };
            let patience = self.timeouts.connect + self.timeouts.stall;
            match within(patience, node.state().get_compute_image(request)).await {
                Ok(chunks) => {
                    return Ok(Open {
                        member,
                        chunks,
                        has_begun: false,
                        items: Vec::new(),
                    });
                }
                Err(error) => self.rotation.failed(&member, error),
            }
        }
    }

    async fn chunk(&self, open: &mut Open) -> Result<Option<Chunk>, CallError> {
        let stall = self.timeouts.stall;
        let chunk = tokio::time::timeout(stall, open.chunks.message())
            .await
            .map_err(|_| CallError::TimedOut(stall))??;
        match chunk {
            Some(v1::ComputeImageChunk {
                refused: Some(refused),
                ..
            }) => Err(CallError::refusal(refused)),
            Some(chunk) => Ok(Some(chunk.try_into()?)),
            None => Ok(None),
        }
    }
}
