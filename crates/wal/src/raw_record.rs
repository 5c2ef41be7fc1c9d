//! Records as bytes, and the runs in which they are shipped and stored.

use bytes::Bytes;
use types::Lsn;

use crate::format::{RECORD_CRC_OFFSET, RECORD_HEADER_BYTES};
use crate::framing::WalLayout;
use crate::{Rmgr, WalError};

/// One WAL record, not decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RawRecord {
    /// Position of the first byte.
    pub start: Lsn,
    /// Exclusive end, padded to a multiple of eight. For a segment switch, this is the start of the next segment.
    pub end: Lsn,
    /// The record without padding and page headers: `xl_tot_len` bytes.
    pub bytes: Bytes,
}

impl RawRecord {
    /// Returns the start of the previous record (`xl_prev`).
    pub fn back_link(&self) -> Lsn {
        match self.bytes.get(8..16).and_then(|link| link.first_chunk::<8>()) {
            Some(link) => Lsn(u64::from_le_bytes(*link)),
            None => Lsn::INVALID,
        }
    }

    /// Verifies the record's checksum (`ValidXLogRecord`, 15.18).
    ///
    /// # Errors
    /// The checksum differs, or the record is shorter than its header.
    pub fn check_crc(&self) -> Result<(), WalError> {
        let Some(header) = self.bytes.first_chunk::<RECORD_HEADER_BYTES>() else {
            return Err(WalError::ShortRecord {
                lsn: self.start,
                offset: 0,
                wanted: RECORD_HEADER_BYTES,
                available: self.bytes.len(),
            });
        };
        let found = u32::from_le_bytes([header[20], header[21], header[22], header[23]]);
        let expected = record_crc(&self.bytes);
        if found != expected {
            return Err(WalError::BadChecksum {
                lsn: self.start,
                found,
                expected,
            });
        }
        Ok(())
    }

    /// Does those checks of `ValidXLogRecordHeader` (15.18) that do not need the previous record: length and resource
    /// manager.
    pub(crate) fn check_header(lsn: Lsn, header: &[u8; RECORD_HEADER_BYTES]) -> Result<(), WalError> {
        let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
        if (length as usize) < RECORD_HEADER_BYTES {
            return Err(WalError::BadRecord {
                lsn,
                offset: 0,
                problem: "a record length below that of the header",
            });
        }
        match Rmgr::from_id(header[17]) {
            Some(_) => Ok(()),
            None => Err(WalError::UnknownResourceManager { lsn, id: header[17] }),
        }
    }
}

/// The location of a record, in the log and in the memory of its run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InRun {
    /// Position of the first byte.
    pub start: Lsn,
    pub end: Lsn,
    /// Index of the run's part that contains the record.
    pub part: usize,
    /// Offset in that part, where the record has `length` bytes.
    pub at: usize,
    pub length: usize,
}

/// The parts of a record to be built.
pub(crate) struct NewRecord<'a> {
    pub start: Lsn,
    pub prev: Lsn,
    pub xid: u32,
    pub rmgr: Rmgr,
    pub info: u8,
    /// Everything after the header.
    pub body: &'a [u8],
}

impl NewRecord<'_> {
    /// Returns the record with its length and checksum.
    ///
    /// # Errors
    /// No record can start at this position.
    pub(crate) fn encode(&self, layout: WalLayout) -> Result<RawRecord, WalError> {
        let length = RECORD_HEADER_BYTES + self.body.len();
        let mut bytes = Vec::with_capacity(length);
        bytes.extend_from_slice(&(length as u32).to_le_bytes());
        bytes.extend_from_slice(&self.xid.to_le_bytes());
        bytes.extend_from_slice(&self.prev.0.to_le_bytes());
        bytes.extend_from_slice(&[self.info, self.rmgr as u8, 0, 0]);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(self.body);
        let crc = record_crc(&bytes);
        bytes[RECORD_CRC_OFFSET..RECORD_HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        Ok(RawRecord {
            start: self.start,
            end: layout.record_end(self.start, &bytes)?,
            bytes: bytes.into(),
        })
    }
}

/// Returns the checksum of a record, which covers its body first and then the header up to the checksum. `record` must
/// contain at least the header.
pub(crate) fn record_crc(record: &[u8]) -> u32 {
    let body = crc32c::crc32c(&record[RECORD_HEADER_BYTES..]);
    crc32c::crc32c_append(body, &record[..RECORD_CRC_OFFSET])
}

/// Finds the records of a run whose only part is `run`. They follow one another without padding and page headers.
///
/// `previous_end` is the end of the record before the first one. `gaps` is either empty, or contains for each record
/// the number of bytes between the position where it would directly follow the previous one and its start. Checksums
/// are not verified.
pub fn split_run<'a>(
    layout: WalLayout,
    previous_end: Lsn,
    gaps: &'a [u64],
    run: &'a [u8],
) -> impl Iterator<Item = Result<InRun, WalError>> + 'a {
    RunSplitter {
        layout,
        previous_end,
        gaps: (!gaps.is_empty()).then_some(gaps),
        run,
        offset: 0,
    }
}

struct RunSplitter<'a> {
    layout: WalLayout,
    previous_end: Lsn,
    gaps: Option<&'a [u64]>,
    run: &'a [u8],
    offset: usize,
}

impl RunSplitter<'_> {
    fn split_next(&mut self) -> Result<InRun, WalError> {
        let follows = self.layout.next_record_start(self.previous_end);
        let gap = match &mut self.gaps {
            None => 0,
            Some(gaps) => match gaps.split_first() {
                Some((gap, rest)) => {
                    *gaps = rest;
                    *gap
                }
                None => {
                    return Err(WalError::BadRecord {
                        lsn: follows,
                        offset: 0,
                        problem: "a run with fewer gaps than records",
                    });
                }
            },
        };
        let start = Lsn(follows.0.checked_add(gap).ok_or(WalError::BadPosition {
            lsn: follows,
            what: "start",
        })?);
        let rest = &self.run[self.offset..];
        let end = self.layout.record_end(start, rest)?;
        let length = u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]) as usize;
        if rest.len() < length {
            return Err(WalError::ShortRecord {
                lsn: start,
                offset: rest.len(),
                wanted: length - rest.len(),
                available: 0,
            });
        }
        let at = self.offset;
        self.offset += length;
        self.previous_end = end;
        Ok(InRun {
            start,
            end,
            part: 0,
            at,
            length,
        })
    }
}

impl Iterator for RunSplitter<'_> {
    type Item = Result<InRun, WalError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.offset == self.run.len() {
            let unused_gaps = self.gaps.take().is_some_and(|gaps| !gaps.is_empty());
            return unused_gaps.then_some(Err(WalError::BadRecord {
                lsn: self.previous_end,
                offset: 0,
                problem: "a run with more gaps than records",
            }));
        }
        let split = self.split_next();
        if split.is_err() {
            self.offset = self.run.len();
            self.gaps = None;
        }
        Some(split)
    }
}
