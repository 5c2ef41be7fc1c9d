//! Recovers the log after a restart, by finding out which parts of its files count.
//!
//! Frames are read in file order. A cursor marks the end of the last record that counts. A frame counts from its first
//! record on if the history has the frame's epoch at the frame's previous end. It counts up to where the history's next
//! epoch begins. A frame that begins below the cursor repeats existing records. A frame that counts and begins above
//! the cursor means damage, because records are missing.
//!
//! ```text
//! history      e1: 0         e2: 60
//! file         [e1 0..40][e1 40..100][e2 60..80] torn
//! counts        0....40    40...60     60....80            the SCL is 80
//! ```
//!
//! If no frame counts, the log is empty, and lies at the lowest position that a file or a frame begins at. The higher ones were cut off.
//!
//! The end of the last file may be torn, because it was being written when the process died. A torn tail is cut off. A
//! damaged place is a hole and not a torn tail if a later frame was written after this place had been synced. Every
//! other file was synced completely before the next one was begun.
//!
//! A damaged frame is a hole: the log continues after it, and its records are fetched from a peer (see `mend`). If the disk
//! cannot read a part of the last file, the end of the log is unknown (see `lost_tail`).
//!
//! Intact frames at the end may have been written but not synced when the process was killed. They may be only in the
//! kernel's memory, or a failed sync may have lost them without a trace. The last group of frames is therefore written
//! and synced again before it is reported.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use types::{History, Lsn, SegmentId};

use super::frame::{
    ChecksumSeed, FILE_HEADER_BYTES, FRAME_HEADER_BYTES, FileHeader, FileHeaderError, Frame, FrameHeader,
};
use super::known::KnownFrames;
use super::lost_tail;
use super::mend::Hole;
use super::share::{INHERITED, first_own_file, unshare};
use crate::disk::{Disk, DiskFile, is_unreadable, read_around_bad_blocks};

/// The log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// The result of recovering the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// Start of the log. Records below it were trimmed, or are in the base.
    pub begin: Lsn,
    pub scl: Lsn,
    /// The highest VDL in a frame that counts.
    pub vdl: Lsn,
    /// Bytes that were cut off after the last frame: a torn tail, or the earlier content of a recycled file.
    pub torn_bytes: u64,
    /// The reason why the segment must not vote.
    pub damage: Option<String>,
}

/// An open log file.
#[derive(Clone)]
pub(super) struct LogFile {
    pub file: Arc<dyn DiskFile>,
    pub path: Arc<Path>,
    pub seed: ChecksumSeed,
    /// End of the log when the file was begun.
    pub begun_at: Lsn,
    /// Length of the header and the frames, which are all synced. For a file that recovery has skipped, this includes any
    /// zeros after them.
    pub bytes: u64,
    /// Length of the file. After the frames there may be zeros, or the earlier content of a recycled file.
    pub allocated: u64,
}

/// The place where a frame begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct FramePlace {
    pub file: u64,
    pub offset: u64,
}

/// Minimum distance between frames whose places are remembered.
pub(super) const PLACE_DISTANCE_BYTES: u64 = 64 << 10;

/// Returns the LSN up to which a frame's records count, or `None` if none of them do.
pub(super) fn counts_until(history: &History, frame: &FrameHeader) -> Option<Lsn> {
    if history.epoch_at(frame.previous_end) != Some(frame.epoch) {
        return None;
    }
    Some(frame.end.min(history.end_of(frame.epoch)?))
}

pub(super) fn file_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.log"))
}

pub(super) fn file_number(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(".log")?, 16).ok()
}

/// The result of reading all files.
pub(super) struct Scan {
    pub files: BTreeMap<u64, LogFile>,
    /// Places of some of the frames that count, by previous end. The first one of each file is always included.
    pub places: BTreeMap<Lsn, FramePlace>,
    pub holes: Vec<Hole>,
    pub found: Recovered,
}

struct Scanner<'a> {
    history: &'a History,
    segment: SegmentId,
    /// Files with lower numbers were written by the segments that this one was cloned from.
    first_own_file: u64,
    scan: Scan,
    /// A damaged place after which no frame has counted yet.
    open_hole: Option<Hole>,
    /// End of the last record that counts; `None` before the first file.
    cursor: Option<Lsn>,
    /// The lowest position at which a file or a frame has begun, whether it counts or not.
    lowest: Lsn,
    last_place: Option<FramePlace>,
    /// Offset in the current file from which frames may not be synced. Everything before it was synced when they were
    /// written.
    group_begin: usize,
}

/// Reads the log, except for the files that end at or below `needed_from` and for known frames, and cuts off a torn tail.
pub(super) fn scan(
    disk: &dyn Disk,
    dir: &Path,
    segment: SegmentId,
    history: &History,
    needed_from: Lsn,
    known: &KnownFrames,
) -> Result<Scan, LogError> {
    let io_error = |path: &Path| {
        let path = path.to_owned();
        move |source| LogError::Io { path, source }
    };
    let names = disk.list(dir).map_err(io_error(dir))?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| file_number(name)).collect();
    numbers.sort_unstable();

    let mut scanner = Scanner::new(history, segment);
    if names.iter().any(|name| name == INHERITED) {
        scanner.first_own_file = first_own_file(disk, dir, segment).map_err(io_error(dir))?;
    }
    for (index, &number) in numbers.iter().enumerate() {
        let path = file_path(dir, number);
        if index > 0 && numbers[index - 1] + 1 != number {
            scanner.damage(format!("{} is missing", file_path(dir, number - 1).display()));
        }
        let mut file = disk.open(&path, false).map_err(io_error(&path))?;
        let is_last = index + 1 == numbers.len();
        if !is_last && needed_from.is_valid() && scanner.skip_file(disk, dir, number, needed_from).is_some() {
            continue;
        }
        if is_last && disk.is_linked(&path).map_err(io_error(&path))? {
            // The files after it were lost.
            unshare(disk, &path, &mut file).map_err(io_error(&path))?;
        }
        let kept = scanner
            .read_file(disk, number, &mut file, &path, is_last, known)
            .map_err(io_error(&path))?;
        if !kept {
            disk.remove(&path).map_err(io_error(&path))?;
            disk.sync_dir(dir).map_err(io_error(dir))?;
            // Appends go on in the file before it.
            if let Some(last) = scanner.scan.files.values_mut().next_back() {
                unshare(disk, &last.path, &mut last.file).map_err(io_error(&last.path))?;
            }
        }
        if scanner.scan.found.damage.is_some() {
            break;
        }
    }
    if !numbers.is_empty() {
        disk.sync_dir(dir).map_err(io_error(dir))?;
    }
    scanner.close_last_hole();
    let mut cursor = scanner.cursor.unwrap_or(Lsn::INVALID);
    if scanner.scan.places.is_empty() {
        cursor = cursor.min(scanner.lowest);
    }
    let mut scan = scanner.scan;
    scan.found.scl = cursor;
    let first_place = scan.places.keys().next().copied().unwrap_or(cursor);
    scan.found.begin = scan
        .holes
        .first()
        .map_or(first_place, |hole| hole.from.min(first_place));
    Ok(scan)
}

/// Looks for damage in the synced part of open files.
pub(super) fn find_holes(
    files: &BTreeMap<u64, LogFile>,
    begin: Lsn,
    segment: SegmentId,
    history: &History,
) -> io::Result<Vec<Hole>> {
    let mut scanner = Scanner::new(history, segment);
    scanner.cursor = Some(begin);
    for (&number, log_file) in files {
        let mut content = read_around_bad_blocks(&*log_file.file)?;
        content.truncate(log_file.bytes as usize);
        scanner.read_frames(
            number,
            &Bytes::from(content),
            FILE_HEADER_BYTES,
            log_file.seed,
            &log_file.path,
            true,
        );
    }
    scanner.close_last_hole();
    match scanner.scan.found.damage {
        Some(damage) => Err(io::Error::new(io::ErrorKind::InvalidData, damage)),
        None => Ok(scanner.scan.holes),
    }
}

impl Scanner<'_> {
    fn new(history: &History, segment: SegmentId) -> Scanner<'_> {
        Scanner {
            history,
            segment,
            first_own_file: 0,
            scan: Scan {
                files: BTreeMap::new(),
                places: BTreeMap::new(),
                holes: Vec::new(),
                found: Recovered {
                    begin: Lsn::INVALID,
                    scl: Lsn::INVALID,
                    vdl: Lsn::INVALID,
                    torn_bytes: 0,
                    damage: None,
                },
            },
            open_hole: None,
            cursor: None,
            lowest: Lsn::MAX,
            last_place: None,
            group_begin: FILE_HEADER_BYTES,
        }
    }

    /// Notes a hole between two places where no frames can be read. If no frame has counted since the previous hole,
    /// that one is extended instead.
    fn open_hole(&mut self, file: u64, from: usize, until: usize) {
        let from = match self.open_hole.take() {
            Some(before) if before.file == file => before.offset,
            Some(before) => {
                self.damage(format!(
                    "log files {} and {file} are damaged, with no valid frame in between",
                    before.file
                ));
                return;
            }
            None => from as u64,
        };
        self.open_hole = Some(Hole {
            file,
            offset: from,
            bytes: until as u64 - from,
            from: Lsn::INVALID,
            until: Lsn::INVALID,
            was_readable: false,
        });
    }

    /// Closes the open hole, because the log continues at `until`: the hole held the records up to there. Returns the
    /// new cursor.
    fn close_hole(&mut self, cursor: Lsn, until: Lsn) -> Lsn {
        let Some(hole) = self.open_hole.take() else {
            return cursor;
        };
        let until = until.max(cursor);
        self.scan.holes.push(Hole {
            from: cursor,
            until,
            ..hole
        });
        until
    }

    /// Reports damage if a hole is still open. If nothing that counts follows it, the end of the log is unknown.
    fn close_last_hole(&mut self) {
        if let Some(hole) = &self.open_hole {
            self.damage(format!(
                "log file {} is damaged at {}, where the log ends",
                hole.file, hole.offset
            ));
        }
    }

    fn damage(&mut self, message: String) {
        self.scan.found.damage.get_or_insert(message);
    }

    /// Adds a closed file without reading it, if the next one begins at or below `needed_from`. Returns `None` if the file has to be
    /// read, as it has after anything unusual.
    fn skip_file(&mut self, disk: &dyn Disk, dir: &Path, number: u64, needed_from: Lsn) -> Option<()> {
        let (file, next) = (self.peek(disk, dir, number)?, self.peek(disk, dir, number + 1)?);
        let continues = self.open_hole.is_none() && self.cursor.is_none_or(|cursor| cursor == file.begun_at);
        if !continues || next.begun_at <= file.begun_at || next.begun_at > needed_from {
            return None;
        }
        let place = FramePlace {
            file: number,
            offset: FILE_HEADER_BYTES as u64,
        };
        self.scan.places.insert(file.begun_at, place);
        self.scan.files.insert(number, file);
        self.cursor = Some(next.begun_at);
        Some(())
    }

    /// Opens a file of this log whose first frame counts from where the file was begun. Only their two headers are read.
    fn peek(&self, disk: &dyn Disk, dir: &Path, number: u64) -> Option<LogFile> {
        let path = file_path(dir, number);
        let file = disk.open(&path, false).ok()?;
        let mut head = [0; FILE_HEADER_BYTES + FRAME_HEADER_BYTES];
        file.read_at(&mut head, 0).ok()?;
        let header = FileHeader::from_bytes(head.first_chunk()?).ok()?;
        let frame = FrameHeader::parse(&head[FILE_HEADER_BYTES..])?;
        counts_until(self.history, &frame)?;
        let bytes = file.size().ok()?;
        (self.is_ours(&header, number) && frame.previous_end == header.begun_at).then(|| LogFile {
            file,
            path: path.into(),
            seed: header.seed,
            begun_at: header.begun_at,
            bytes,
            allocated: bytes,
        })
    }

    fn is_ours(&self, header: &FileHeader, number: u64) -> bool {
        (header.segment == self.segment || number < self.first_own_file) && header.number == number
    }

    /// Reads one file. Returns false if the file does not even have a header, because it was just being created.
    fn read_file(
        &mut self,
        disk: &dyn Disk,
        number: u64,
        file: &mut Arc<dyn DiskFile>,
        path: &Path,
        is_last: bool,
        known: &KnownFrames,
    ) -> io::Result<bool> {
        let known = known.of_file(number);
        let ((content, has_bad_blocks), known) = match self.read_after_known(&**file, known) {
            Some(content) => ((content, false), known),
            None => (read_whole(&**file)?, &[][..]),
        };
        let is_end_unknown = is_last && has_bad_blocks;
        if is_end_unknown && let Some(dir) = path.parent() {
            lost_tail::note(disk, dir)?;
        }
        let header = match content.first_chunk::<FILE_HEADER_BYTES>() {
            Some(bytes) => match FileHeader::from_bytes(bytes) {
                Err(FileHeaderError::Magic | FileHeaderError::Checksum)
                    if first_frame(&content).is_some() =>
                {
                    unshare(disk, path, file)?;
                    self.make_header_again(number, &content, file, path)
                }
                other => other.map_err(|error| error.to_string()),
            },
            None => Err("it is shorter than a file header".to_owned()),
        };
        let header = match header {
            Ok(header) if self.is_ours(&header, number) => header,
            Ok(_) => {
                self.damage(format!("{} belongs to another log", path.display()));
                return Ok(true);
            }
            Err(_) if is_last && content.len() <= FILE_HEADER_BYTES => return Ok(false),
            Err(why) => {
                self.damage(format!("{}: {why}", path.display()));
                return Ok(true);
            }
        };
        self.lowest = self.lowest.min(header.begun_at);
        let mut read_from = FILE_HEADER_BYTES;
        if let Some(&(previous_end, place)) = known.last() {
            self.scan.places.extend(known.iter().copied());
            (self.cursor, read_from) = (self.cursor.max(Some(previous_end)), place.offset as usize);
        } else if self.scan.places.is_empty() {
            // If older files have been trimmed, the cursor is where the first frame that counts begins.
            self.cursor = Some(header.begun_at);
        }
        let bytes = self.read_frames(number, &content, read_from, header.seed, path, !is_last);
        self.cut_torn_tail(&content, bytes, file)?;
        if is_last && self.scan.found.damage.is_none() {
            if is_end_unknown {
                // A bad block reads as zeros, but cannot be appended to.
                file.set_len(bytes as u64)?;
            }
            // What was not read is synced, and is not in `content`.
            let from = self.group_begin.clamp(read_from, bytes);
            file.write_at(&content[from..bytes], from as u64)?;
            file.sync()?;
        }
        self.scan.files.insert(
            number,
            LogFile {
                file: Arc::clone(file),
                path: path.into(),
                seed: header.seed,
                begun_at: header.begun_at,
                bytes: bytes as u64,
                allocated: file.size()?,
            },
        );
        Ok(true)
    }

    /// Returns a file's content, with zeros between its header and its last known frame. Returns `None` if the whole file has to be
    /// read, as it has after anything unusual.
    fn read_after_known(&self, file: &dyn DiskFile, known: &[(Lsn, FramePlace)]) -> Option<Bytes> {
        let (&(first, _), &(previous_end, place)) = known.first().zip(known.last())?;
        let mut content = vec![0; file.size().ok()? as usize];
        let (head, tail) = content.split_at_mut_checked(place.offset as usize)?;
        let head = head.first_chunk_mut()?;
        file.read_at(head, 0).ok()?;
        let header = FileHeader::from_bytes(head).ok()?;
        let is_filled = file.read_at(tail, place.offset).ok()? == tail.len();
        let content = Bytes::from(content);
        let (frame, _) = frame_at(&content, header.seed, place.offset as usize)?;
        counts_until(self.history, &frame)?;
        let continues = self.open_hole.is_none() && first == self.cursor.unwrap_or(header.begun_at);
        (is_filled && continues && frame.previous_end == previous_end).then_some(content)
    }

    /// Recreates a damaged header from the first frame, which is intact and has the necessary information.
    fn make_header_again(
        &mut self,
        number: u64,
        content: &Bytes,
        file: &Arc<dyn DiskFile>,
        path: &Path,
    ) -> Result<FileHeader, String> {
        let (first, _) = first_frame(content).ok_or("it has no frame")?;
        let header = FileHeader {
            number,
            segment: self.segment,
            begun_at: first.previous_end,
            seed: first.seed,
        };
        let written = file.write_at(&header.to_bytes(), 0).and_then(|()| file.sync());
        written.map_err(|error| error.to_string())?;
        tracing::warn!(
            "the header of {} was damaged and has been written again",
            path.display()
        );
        Ok(header)
    }

    /// Reads the intact frames from `offset` on. Returns where they end. If `is_synced`, the whole file had reached the disk.
    fn read_frames(
        &mut self,
        number: u64,
        content: &Bytes,
        mut offset: usize,
        seed: ChecksumSeed,
        path: &Path,
        is_synced: bool,
    ) -> usize {
        let mut first_in_file = true;
        self.group_begin = FILE_HEADER_BYTES;
        loop {
            let Some((header, frame)) = frame_at(content, seed, offset) else {
                match goes_on_at(content, seed, offset, is_synced) {
                    Some(next) => {
                        self.open_hole(number, offset, next);
                        offset = next;
                        continue;
                    }
                    None => return offset,
                }
            };
            self.group_begin = (frame.synced_bytes as usize).clamp(FILE_HEADER_BYTES, offset);
            self.lowest = self.lowest.min(frame.previous_end);
            if let Some(until) = counts_until(self.history, &header) {
                let cursor = self.cursor.unwrap_or(frame.previous_end);
                let mut cursor = self.close_hole(cursor, frame.previous_end);
                if self.scan.places.is_empty() {
                    cursor = cursor.min(frame.previous_end);
                }
                if frame.previous_end > cursor {
                    self.damage(format!(
                        "{} at {offset}: records start at {}, but the log before them ends at {cursor}",
                        path.display(),
                        frame.previous_end
                    ));
                    return offset;
                }
                let place = FramePlace {
                    file: number,
                    offset: offset as u64,
                };
                let far = self
                    .last_place
                    .is_none_or(|last| place.offset - last.offset.min(place.offset) >= PLACE_DISTANCE_BYTES);
                if until > cursor {
                    if first_in_file || far {
                        self.scan.places.insert(frame.previous_end, place);
                        self.last_place = Some(place);
                        first_in_file = false;
                    }
                    cursor = until;
                }
                self.cursor = Some(cursor);
                // An inherited frame may have a VDL of the original from after the fork.
                if number >= self.first_own_file {
                    self.scan.found.vdl = self.scan.found.vdl.max(frame.vdl);
                }
            }
            offset += header.frame_bytes;
        }
    }

    /// Cuts off a torn tail after the last whole frame, at `end`.
    fn cut_torn_tail(&mut self, content: &Bytes, end: usize, file: &Arc<dyn DiskFile>) -> io::Result<()> {
        let rest = &content[end..];
        if self.scan.found.damage.is_some() || rest.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        self.scan.found.torn_bytes = rest.len() as u64;
        file.set_len(end as u64)?;
        file.sync()
    }
}

/// Returns a file's content, and whether the disk has failed to read a part of it.
fn read_whole(file: &dyn DiskFile) -> io::Result<(Bytes, bool)> {
    let mut content = vec![0; file.size()? as usize];
    match file.read_at(&mut content, 0) {
        Ok(filled) => Ok((Bytes::from(content).slice(..filled), false)),
        Err(error) if is_unreadable(&error) => Ok((read_around_bad_blocks(file)?.into(), true)),
        Err(error) => Err(error),
    }
}

/// Returns the frame at `offset`, if there is an intact one.
fn frame_at(content: &Bytes, seed: ChecksumSeed, offset: usize) -> Option<(FrameHeader, Frame)> {
    let header = FrameHeader::parse(content.get(offset..)?)?;
    let bytes = content.get(offset..offset.checked_add(header.frame_bytes)?)?;
    let frame = header.frame(&content.slice_ref(bytes), seed)?;
    Some((header, frame))
}

/// Returns the first frame of a file. The header of the file may be damaged.
fn first_frame(content: &Bytes) -> Option<(FrameHeader, Frame)> {
    let header = FrameHeader::parse(content.get(FILE_HEADER_BYTES..)?)?;
    frame_at(content, header.seed, FILE_HEADER_BYTES)
}

/// Returns where the log continues after `bad`, where there is no intact frame. Returns `None` if the log ends there,
/// perhaps with a torn tail.
fn goes_on_at(content: &Bytes, seed: ChecksumSeed, bad: usize, is_synced: bool) -> Option<usize> {
    if content[bad..].iter().all(|byte| *byte == 0) {
        return None;
    }
    let next = frames_from(content, seed, bad + 1)
        .next()
        .map(|(offset, _)| offset);
    match is_synced {
        true => Some(next.unwrap_or(content.len())),
        // The following frames may have been written together with the damaged one, and the disk writes sectors in any
        // order.
        false => next.filter(|next| was_synced(content, seed, *next, bad)),
    }
}

/// Whether any frame from `next` on was written after the byte at `bad` had been synced.
fn was_synced(content: &Bytes, seed: ChecksumSeed, next: usize, bad: usize) -> bool {
    frames_from(content, seed, next)
        .any(|(offset, header)| (bad as u64 + 1..=offset as u64).contains(&header.synced_bytes))
}

/// Searches for intact frames at any offset from `from` on.
fn frames_from(
    content: &Bytes,
    seed: ChecksumSeed,
    from: usize,
) -> impl Iterator<Item = (usize, FrameHeader)> {
    FrameHeader::candidates(&content[from..], seed)
        .map(move |(offset, header)| (from + offset, header))
        .filter(move |(offset, _)| frame_at(content, seed, *offset).is_some())
}
