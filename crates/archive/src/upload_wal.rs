//! Uploads WAL. Its bytes follow from the log, so two members that upload the same range write the same.

use std::io;
use std::ops::Range;

use types::Lsn;

use crate::inventory::wal_name;
use crate::{Object, Result, VolumeArchive, blocking};

const COMPRESSION_LEVEL: i32 = 3;
/// Smaller parts are sent again together when they add up to this, so that a restore needs few requests.
const MERGED_PART_BYTES: u64 = 64 << 10;

/// The WAL that a node has at or below the VDL.
pub trait DurableWal: Sync {
    /// Returns what can be read now. It ends with a record.
    fn range(&self) -> Range<Lsn>;

    /// Returns WAL as PostgreSQL wrote it. May block.
    ///
    /// # Errors
    /// It is no longer kept, or the disk fails.
    fn read(&self, range: Range<Lsn>) -> io::Result<Vec<u8>>;
}

/// An object with WAL that is in the archive.
#[derive(Debug)]
pub struct UploadedWal {
    pub range: Range<Lsn>,
    pub object: Object,
    /// False if it was there already.
    pub is_new: bool,
}

impl VolumeArchive {
    /// Uploads one object with the beginning of `wanted`. That is the whole WAL segment if the node has it.
    ///
    /// # Errors
    /// The store fails, or the WAL cannot be read.
    pub async fn upload_wal(&self, wal: &dyn DurableWal, wanted: Range<Lsn>) -> Result<UploadedWal> {
        let (segment, durable) = (self.identity.facts.wal_segment(wanted.start), wal.range());
        if wanted.is_empty() || wanted.start < durable.start || wanted.end > durable.end {
            return Err(
                io::Error::other(format!("the node does not have the durable WAL {wanted:?}")).into(),
            );
        }
        let mut range = wanted.start..wanted.end.min(segment.end);
        let merged = Lsn(range.start.0 - range.start.0 % MERGED_PART_BYTES);
        if durable.start <= segment.start && segment.end <= durable.end {
            range = segment;
        } else if range.end.bytes_since(range.start) < MERGED_PART_BYTES
            && range.end >= merged + MERGED_PART_BYTES
        {
            range.start = merged.max(durable.start);
        }
        let name = wal_name(&self.identity.facts, &range);
        let _permit = self
            .archive
            .upload_permit(range.end.bytes_since(range.start))
            .await;
        let content = blocking(|| {
            let mut compressor = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
            compressor.include_checksum(true)?;
            compressor.compress(&wal.read(range.clone())?)
        })?;
        let is_new = self.create(&name, content).await?;
        let object = self.archive.request().head(&self.full_name(&name)).await?;
        Ok(UploadedWal {
            range,
            object,
            is_new,
        })
    }
}
