//! Reads archived WAL, as files or as records.

use std::ops::Range;

use bytes::Bytes;
use types::Lsn;
use wal::{CheckpointState, Record, RecordRun, Rmgr, WalSplitter};

use crate::inventory::wal_name;
use crate::{ArchiveError, Inventory, Result, Timestamp, VolumeArchive, blocking};

/// How much WAL to split into records at a time.
const RUN_BYTES: u64 = 1 << 20;

/// Reads the records in a range of WAL, and checks their checksums and links.
pub struct RecordReader<'a> {
    archive: &'a VolumeArchive,
    inventory: &'a Inventory,
    /// Replaces `inventory` once a part was found deleted.
    relisted: Option<Inventory>,
    splitter: WalSplitter,
    end: Lsn,
    /// The range of the current object, and what the splitter has not got of it.
    object: Range<Lsn>,
    rest: Bytes,
}

impl RecordReader<'_> {
    /// Returns the next records, or `None` if no more end in the range.
    ///
    /// # Errors
    /// The store fails, or WAL is missing or damaged.
    pub async fn next_run(&mut self) -> Result<Option<RecordRun<'_>>> {
        loop {
            let damaged = |problem: String| self.archive.damaged_wal(&self.object, problem);
            if blocking(|| self.splitter.advance_run()).map_err(|error| damaged(error.to_string()))? {
                return Ok(Some(self.splitter.run()));
            }
            if self.splitter.stands_at_zeros() {
                return Err(damaged("it has zeros in place of a record".to_owned()));
            }
            let at = self.splitter.fed_up_to();
            if at >= self.end {
                return Ok(None);
            }
            if self.rest.is_empty() {
                self.fetch(at).await?;
            }
            let length = self.end.bytes_since(at).min(RUN_BYTES - at.0 % RUN_BYTES) as usize;
            self.splitter
                .feed(self.rest.split_to(length.min(self.rest.len())));
        }
    }

    async fn fetch(&mut self, at: Lsn) -> Result<()> {
        let mut missing = None;
        loop {
            let inventory = self.relisted.as_ref().unwrap_or(self.inventory);
            let Some(object) = inventory.wal_at(at) else {
                return Err(ArchiveError::Gap(inventory.missing(at..self.end).swap_remove(0)));
            };
            match self.archive.get_wal(&object).await {
                // A larger object may have replaced it.
                Err(ArchiveError::Missing(_)) if missing.as_ref() != Some(&object) => {
                    self.relisted = Some(self.archive.inventory().await?);
                    missing = Some(object);
                }
                wal => {
                    self.rest = wal?.slice(at.bytes_since(object.start) as usize..);
                    self.object = object;
                    return Ok(());
                }
            }
        }
    }
}

impl VolumeArchive {
    /// Returns a reader for a range that starts at the end of a record.
    pub fn records<'a>(&'a self, inventory: &'a Inventory, range: Range<Lsn>) -> RecordReader<'a> {
        RecordReader {
            archive: self,
            inventory,
            relisted: None,
            splitter: WalSplitter::new(self.identity.facts, range.start),
            end: range.end,
            object: range.start..range.start,
            rest: Bytes::new(),
        }
    }

    /// Returns the WAL segment file with this name, filled with zeros after its archived part. `None` if the archive does
    /// not have its beginning.
    ///
    /// # Errors
    /// The store fails, or WAL inside the file is missing or damaged.
    pub async fn wal_file(&self, name: &str) -> Result<Option<Bytes>> {
        let Some(segment) = self.identity.facts.wal_segment_named(name) else {
            return Ok(None);
        };
        match self.get_wal(&segment).await {
            Err(ArchiveError::Missing(_)) => {}
            whole => return whole.map(Some),
        }
        let parts = self.list("parts").await?;
        let (mut file, mut at) = (Vec::new(), segment.start);
        while at < segment.end
            && let Some(part) = parts.wal_at(at)
        {
            file.extend_from_slice(&self.get_wal(&part).await?[at.bytes_since(part.start) as usize..]);
            at = part.end;
        }
        if file.is_empty() {
            return Ok(None);
        }
        parts.check_wal(at..parts.end().min(segment.end))?;
        file.resize(self.identity.facts.wal_segment_bytes as usize, 0);
        Ok(Some(file.into()))
    }

    /// Checks that the WAL segment file with this name is not part of a gap, which its reader would take for the end.
    ///
    /// # Errors
    /// It is, or the store fails.
    pub async fn check_wal_file(&self, name: &str) -> Result<()> {
        match self.identity.facts.wal_segment_named(name) {
            Some(file) if !self.has_wal_object(&file).await? => {
                let mut gaps = self.inventory().await?.gaps().into_iter();
                gaps.find(|gap| gap.start < file.end && file.start < gap.end)
                    .map_or(Ok(()), |gap| Err(ArchiveError::Gap(gap)))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether there is an object with exactly this range of WAL.
    ///
    /// # Errors
    /// The store fails.
    pub async fn has_wal_object(&self, range: &Range<Lsn>) -> Result<bool> {
        self.archive
            .has(&self.full_name(&wal_name(&self.identity.facts, range)))
            .await
    }

    async fn get_wal(&self, range: &Range<Lsn>) -> Result<Bytes> {
        let compressed = self.get(&wal_name(&self.identity.facts, range)).await?;
        let length = range.end.bytes_since(range.start) as usize;
        match blocking(|| zstd::bulk::decompress(&compressed, length)) {
            Ok(wal) if wal.len() == length => Ok(wal.into()),
            Ok(_) => Err(self.damaged_wal(range, "its size is wrong")),
            Err(error) => Err(self.damaged_wal(range, error)),
        }
    }

    fn damaged_wal(&self, range: &Range<Lsn>, problem: impl ToString) -> ArchiveError {
        ArchiveError::damaged(&self.full_name(&wal_name(&self.identity.facts, range)), problem)
    }

    /// Returns the time of a checkpoint record, which is rounded down to seconds.
    pub(crate) fn checkpoint_time(&self, (start, end, bytes): (Lsn, Lsn, &[u8])) -> Option<Timestamp> {
        let record = Record::parse(start, end, bytes, self.identity.facts.pg_major).ok();
        let (record, mut state) = (
            record.filter(|record| record.rmgr == Rmgr::Xlog)?,
            CheckpointState::default(),
        );
        state.track(&record).ok()?;
        (state.last_checkpoint == start).then(|| Timestamp(state.checkpoint.time.saturating_mul(1_000_000)))
    }

    pub(crate) fn transaction_time(&self, (start, end, record): (Lsn, Lsn, &[u8])) -> Option<Timestamp> {
        wal::transaction_time(start, end, record, self.identity.facts.pg_major).map(Timestamp::from_postgres)
    }
}
