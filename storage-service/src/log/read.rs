//! Reads durable records.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;
use types::{History, Lsn};
use wal::{WalLayout, split_run};

use super::frame::{FRAME_HEADER_BYTES, Frame, FrameHeader};
use super::hot_log::HotLog;
use super::recover::{FramePlace, LogFile, counts_until};
use super::{LogPosition, LogRecords, RecordRun};

/// The fewest bytes to read at a time. They may contain many frames. The kernel does not read ahead in a file that gets direct appends.
const LEAST_READ_BYTES: usize = 128 << 10;
/// Number of readers that can continue where they stopped.
const HINTS: usize = 16;
/// Maximum bytes of records to read together.
const MAX_GROUP_BYTES: u64 = 64 << 10;
/// Maximum distance between records that are read together. Copying the bytes in between costs less than another call.
const MAX_BYTES_BETWEEN: u64 = 2 << 10;
/// Size of PostgreSQL's record header (`XLogRecord`), and the offset of the checksum in it.
const RECORD_HEADER_BYTES: usize = 24;
const RECORD_CRC_OFFSET: usize = 20;

/// Where readers stopped: the end of the last record, and the frame after it.
#[derive(Default)]
pub(super) struct Hints {
    places: Vec<(Lsn, FramePlace)>,
    /// Incremented when the positions become void. A reader that began before that does not leave one.
    generation: u64,
}

impl Hints {
    pub fn clear(&mut self) {
        self.places.clear();
        self.generation += 1;
    }

    fn take(&mut self, previous_end: Lsn) -> Option<FramePlace> {
        let index = self.places.iter().position(|(end, _)| *end == previous_end)?;
        Some(self.places.swap_remove(index).1)
    }

    fn put(&mut self, walk: &Walk) {
        if walk.generation != self.generation {
            return;
        }
        if self.places.len() >= HINTS {
            self.places.remove(0);
        }
        self.places.push((walk.end, walk.place));
    }
}

/// The records of one frame that count, from some position on.
struct Part {
    frame: Frame,
    place: FramePlace,
    records_offset: usize,
    /// The records count up to here.
    until: Lsn,
}

/// Goes through the frames that count in LSN order, in the log as it was when the walk began. The disk is read without
/// the log's lock, so that a sync that finishes in the meantime is not held up. Files that are removed in the meantime
/// remain readable.
struct Walk {
    /// The files from the first place on.
    files: Vec<(u64, LogFile)>,
    history: Arc<History>,
    layout: WalLayout,
    scl: Lsn,
    generation: u64,
    place: FramePlace,
    /// End of the last record that was returned.
    end: Lsn,
    /// The bytes of the last read, and where they begin.
    last_read: Option<(FramePlace, Bytes)>,
}

impl Walk {
    fn file(&self, number: u64) -> Option<&LogFile> {
        let index = self.files.binary_search_by_key(&number, |(number, _)| *number);
        index.ok().map(|index| &self.files[index].1)
    }

    /// Returns the file's bytes from `place` on: at least `wanted`, unless it ends before.
    fn bytes_at(&mut self, file: &LogFile, place: FramePlace, wanted: usize) -> io::Result<Bytes> {
        let known = match &self.last_read {
            Some((from, bytes)) if from.file == place.file && from.offset <= place.offset => {
                bytes.slice(bytes.len().min((place.offset - from.offset) as usize)..)
            }
            _ => Bytes::new(),
        };
        let left = (file.bytes - place.offset) as usize;
        if known.len() >= wanted.min(left) {
            return Ok(known);
        }
        let mut bytes = BytesMut::zeroed(wanted.max(LEAST_READ_BYTES).min(left));
        let (copied, rest) = bytes.split_at_mut(known.len());
        copied.copy_from_slice(&known);
        let filled = file.file.read_at(rest, place.offset + known.len() as u64)?;
        bytes.truncate(known.len() + filled);
        let bytes = bytes.freeze();
        self.last_read = Some((place, bytes.clone()));
        Ok(bytes)
    }

    /// Returns the next frame with records after `end`, or `None` at the end of the log.
    fn next_part(&mut self) -> io::Result<Option<Part>> {
        while self.end < self.scl {
            let Some(file) = self.file(self.place.file).cloned() else {
                return Err(corrupt(format!("the log ends before its SCL {}", self.scl)));
            };
            if self.place.offset >= file.bytes {
                self.place = FramePlace {
                    file: self.place.file + 1,
                    offset: super::frame::FILE_HEADER_BYTES as u64,
                };
                continue;
            }
            let place = self.place;
            let bytes = self.bytes_at(&file, place, FRAME_HEADER_BYTES)?;
            let wrong = || {
                corrupt(format!(
                    "{} at {}: no valid frame",
                    file.path.display(),
                    place.offset
                ))
            };
            let Some(header) = FrameHeader::parse(&bytes) else {
                if bytes.iter().any(|byte| *byte != 0) {
                    return Err(wrong());
                }
                // The frames of this file end here. If records are missing, the next file shows it.
                self.place.offset = file.bytes;
                continue;
            };
            if header.frame_bytes as u64 > file.bytes - place.offset {
                return Err(wrong());
            }
            self.place.offset += header.frame_bytes as u64;
            let until = match counts_until(&self.history, &header) {
                Some(until) if until > self.end => until,
                _ => continue,
            };
            if header.previous_end > self.end {
                return Err(corrupt(format!(
                    "{} at {}: records between {} and {} are missing",
                    file.path.display(),
                    place.offset,
                    self.end,
                    header.previous_end
                )));
            }
            let bytes = self.bytes_at(&file, place, header.frame_bytes)?;
            if bytes.len() < header.frame_bytes {
                return Err(wrong());
            }
            let frame = header
                .frame(&bytes.slice(..header.frame_bytes), file.seed)
                .ok_or_else(wrong)?;
            return Ok(Some(Part {
                frame,
                place,
                records_offset: header.records_offset(),
                until,
            }));
        }
        Ok(None)
    }
}

impl HotLog {
    /// Adds durable records to `records`, starting with the one that follows `previous_end`: at least one if there is
    /// one, and about `max_bytes` in total. Records that were cut off are never returned.
    ///
    /// # Errors
    /// `previous_end` is below the start of the log (`NotFound`), or the log is damaged there (`InvalidData`).
    pub fn read_records(
        &self,
        previous_end: Lsn,
        max_bytes: usize,
        records: &mut LogRecords,
    ) -> io::Result<()> {
        self.note_damage(self.records_behind(previous_end, max_bytes, records))
    }

    /// Returns durable records of one epoch after `previous_end`, up to `until` at most, or `None` if there are none.
    ///
    /// # Errors
    /// As for [`HotLog::read_records`].
    pub fn read_run(&self, previous_end: Lsn, until: Lsn, max_bytes: usize) -> io::Result<Option<RecordRun>> {
        self.note_damage(self.run_behind(previous_end, until, max_bytes))
    }

    /// Passes the bytes of single records to `take` until it returns false. `positions` come from
    /// [`HotLog::read_records`]. Checksums are verified. Ascending positions that are close together are read in one
    /// call.
    ///
    /// `buffer` is scratch memory that can be reused from one call to the next.
    ///
    /// # Errors
    /// The file has been trimmed (`NotFound`) or contains other bytes (`InvalidData`), at the record after the last one
    /// that was passed to `take`.
    pub fn read_each(
        &self,
        positions: &mut dyn Iterator<Item = LogPosition>,
        buffer: &mut Vec<u8>,
        take: &mut dyn FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        self.note_damage(self.each_record(positions, buffer, take))
    }

    fn records_behind(
        &self,
        previous_end: Lsn,
        max_bytes: usize,
        records: &mut LogRecords,
    ) -> io::Result<()> {
        let Some(mut walk) = self.walk_from(previous_end)? else {
            return Ok(());
        };
        let mut bytes = 0;
        while bytes < max_bytes
            && let Some(part) = walk.next_part()?
        {
            let mut end = part.frame.previous_end;
            let offset = part.place.offset + part.records_offset as u64;
            let first_part = records.add_parts(std::slice::from_ref(&part.frame.records));
            for record in split_run(walk.layout, end, &part.frame.gaps, &part.frame.records) {
                let record = record.map_err(|error| corrupt(error.to_string()))?;
                if end >= part.until {
                    break;
                }
                let begins_at = end;
                end = record.end;
                if begins_at >= walk.end {
                    bytes += record.length;
                    let position = position(part.place.file, offset + record.at as u64, record.length)?;
                    records.push(first_part, &record, position);
                }
            }
            walk.end = walk.end.max(end);
        }
        self.hints.lock().put(&walk);
        Ok(())
    }

    fn run_behind(&self, previous_end: Lsn, until: Lsn, max_bytes: usize) -> io::Result<Option<RecordRun>> {
        let Some(mut walk) = self.walk_from(previous_end)? else {
            return Ok(None);
        };
        let mut run: Option<RecordRun> = None;
        let mut pieces: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        loop {
            let before = walk.place;
            if walk.end >= until || bytes >= max_bytes {
                break;
            }
            let Some(part) = walk.next_part()? else { break };
            if run.as_ref().is_some_and(|run| run.epoch != part.frame.epoch) {
                walk.place = before;
                break;
            }
            let run = run.get_or_insert_with(|| RecordRun {
                epoch: part.frame.epoch,
                previous_end,
                end: previous_end,
                gaps: Vec::new(),
                records: Bytes::new(),
            });
            let mut end = part.frame.previous_end;
            let mut wanted = 0..0;
            for (index, record) in
                split_run(walk.layout, end, &part.frame.gaps, &part.frame.records).enumerate()
            {
                let record = record.map_err(|error| corrupt(error.to_string()))?;
                if end >= part.until || record.end > until {
                    break;
                }
                if end >= walk.end {
                    if wanted.is_empty() {
                        wanted.start = record.at;
                    }
                    wanted.end = record.at + record.length;
                    run.gaps.extend(part.frame.gaps.get(index));
                    run.end = record.end;
                }
                end = record.end;
            }
            if wanted.is_empty() {
                // `until` is not the end of a record, or the records end here.
                walk.place = part.place;
                break;
            }
            if run.end < part.until {
                walk.place = part.place; // the rest of this frame comes next
            }
            walk.end = run.end;
            bytes += wanted.len();
            pieces.push(part.frame.records.slice(wanted));
        }
        if run.as_ref().is_none_or(|run| run.end == run.previous_end) {
            return Ok(None);
        }
        self.hints.lock().put(&walk);
        Ok(run.map(|run| RecordRun {
            records: concat(pieces),
            ..run
        }))
    }

    fn each_record(
        &self,
        positions: &mut dyn Iterator<Item = LogPosition>,
        buffer: &mut Vec<u8>,
        take: &mut dyn FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        let mut group = SmallVec::<[LogPosition; 16]>::new();
        let mut next = positions.next();
        while let Some(first) = next {
            group.clear();
            let from = u64::from(first.offset);
            let mut end = from;
            while let Some(position) = next.filter(|position| joins(first, end, *position)) {
                end = u64::from(position.offset) + u64::from(position.length);
                group.push(position);
                next = positions.next();
            }
            let length = (end - from) as usize;
            if buffer.len() < length {
                buffer.resize(length, 0);
            }
            let filled = self.read_file(first.file, from, &mut buffer[..length])?;
            for position in &group {
                let at = (u64::from(position.offset) - from) as usize;
                let record = filled.get(at..at + position.length as usize);
                let record = record.filter(|record| is_record(record)).ok_or_else(|| {
                    corrupt(format!(
                        "log file {} at {}: no valid record of {} bytes",
                        position.file, position.offset, position.length
                    ))
                })?;
                if !take(record) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the part of the buffer that could be filled.
    fn read_file<'b>(&self, number: u32, offset: u64, buffer: &'b mut [u8]) -> io::Result<&'b [u8]> {
        let file = {
            let contents = self.contents.read();
            let file = contents.files.get(&u64::from(number)).ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("log file {number} has been trimmed"),
                )
            })?;
            Arc::clone(&file.file)
        };
        let filled = file.read_at(buffer, offset)?;
        Ok(&buffer[..filled])
    }

    /// Returns a walk that begins after `previous_end`, or `None` if there is nothing there.
    fn walk_from(&self, previous_end: Lsn) -> io::Result<Option<Walk>> {
        let contents = self.contents.read();
        let Some(layout) = contents.layout.filter(|_| previous_end < contents.scl) else {
            return Ok(None);
        };
        if previous_end < contents.begin {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!(
                    "{previous_end} has been trimmed; the log begins at {}",
                    contents.begin
                ),
            ));
        }
        let (hint, generation) = {
            let mut hints = self.hints.lock();
            (hints.take(previous_end), hints.generation)
        };
        let nearest = || {
            let before = contents.places.range(..=previous_end).next_back();
            before.map(|(_, place)| *place)
        };
        let place = hint
            .or_else(nearest)
            .ok_or_else(|| corrupt(format!("no frame holds {previous_end}")))?;
        let files = contents.files.range(place.file..);
        Ok(Some(Walk {
            files: files.map(|(number, file)| (*number, file.clone())).collect(),
            history: Arc::clone(&contents.history),
            layout,
            scl: contents.scl,
            generation,
            place,
            end: previous_end,
            last_read: None,
        }))
    }
}

/// Whether a record is read together with `first` and any records after it, which extend to `end`.
fn joins(first: LogPosition, end: u64, position: LogPosition) -> bool {
    let (from, offset) = (u64::from(first.offset), u64::from(position.offset));
    if end == from {
        return true; // the first one itself
    }
    position.file == first.file
        && offset >= end
        && offset - end <= MAX_BYTES_BETWEEN
        && offset + u64::from(position.length) - from <= MAX_GROUP_BYTES
}

fn position(file: u64, offset: u64, length: usize) -> io::Result<LogPosition> {
    match (u32::try_from(file), u32::try_from(offset), u32::try_from(length)) {
        (Ok(file), Ok(offset), Ok(length)) => Ok(LogPosition { file, offset, length }),
        _ => Err(corrupt(format!(
            "a record of {length} bytes at {offset} of log file {file} is beyond the maximum file size"
        ))),
    }
}

fn corrupt(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn concat(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 {
        return pieces.remove(0);
    }
    let mut whole = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
    for piece in pieces {
        whole.extend_from_slice(&piece);
    }
    whole.freeze()
}

/// Whether the bytes are one whole record with the right checksum (`ValidXLogRecord`, 15.18).
pub(super) fn is_record(bytes: &[u8]) -> bool {
    let Some(header) = bytes.first_chunk::<RECORD_HEADER_BYTES>() else {
        return false;
    };
    let word = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let body = crc32c::crc32c(&bytes[RECORD_HEADER_BYTES..]);
    word(0) as usize == bytes.len()
        && word(RECORD_CRC_OFFSET) == crc32c::crc32c_append(body, &header[..RECORD_CRC_OFFSET])
}
