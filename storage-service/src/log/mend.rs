//! Mends holes: places of the log whose frames can no longer be read. Peers have the same records, and their copies are
//! written into the place.
//!
//! ```text
//! file     [e1 0..40][? damaged ?][e1 90..120]       hole: 40 to 90
//! mended   [e1 0..40][e1 40..90  ][e1 90..120]       the same bytes, if it was one frame; else a filler takes what is left
//! ```
//! An epoch has one writer, so its records between two LSNs are the same on every segment that has them.

use std::io;

use bytes::BytesMut;
use types::Lsn;
use wal::{WalLayout, split_run};

use super::RecordRun;
use super::frame::{FRAME_HEADER_BYTES, Frame};
use super::hot_log::HotLog;
use super::read::is_record;
use super::recover::{FramePlace, find_holes};
use super::share::unshare;

/// A damaged place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hole {
    /// Number of the file, followed by the place in it.
    pub file: u64,
    pub offset: u64,
    pub bytes: u64,
    /// The hole held the records after `from`, up to `until`.
    pub from: Lsn,
    pub until: Lsn,
    /// The hole was found while the log was in use, so readers may know the positions of records in it.
    pub was_readable: bool,
}

impl HotLog {
    /// Returns the holes that have not been mended yet.
    pub fn holes(&self) -> Vec<Hole> {
        self.holes.lock().clone()
    }

    /// Reads the whole log and notes each damaged place. Records can be appended in the meantime.
    ///
    /// # Errors
    /// The damage is of a kind that a peer's records cannot repair, or the disk fails.
    pub fn look_for_holes(&self) -> io::Result<()> {
        let (files, begin, history) = {
            let contents = self.contents.read();
            (
                contents.files.clone(),
                contents.begin,
                std::sync::Arc::clone(&contents.history),
            )
        };
        let found = find_holes(&files, begin, self.segment, &history)?;
        let was_readable = |hole| Hole {
            was_readable: true,
            ..hole
        };
        *self.holes.lock() = found.into_iter().map(was_readable).collect();
        Ok(())
    }

    /// Gives up holes below `needed_from`, which costs nothing: the log then begins after them. Also forgets holes in
    /// files that were removed.
    pub fn give_up_holes_below(&self, needed_from: Lsn) {
        let mut holes = self.holes.lock();
        holes.retain(|hole| self.contents.read().files.contains_key(&hole.file));
        let unneeded = holes.iter().copied().filter(|hole| hole.until <= needed_from);
        let Some(last) = unneeded.max_by_key(|hole| hole.until) else {
            return;
        };
        let begin = last.until;
        holes.retain(|hole| hole.until > begin);
        let mut contents = self.contents.write();
        contents.places = contents.places.split_off(&begin);
        // A file that was not read at the opening has no other place.
        contents.places.entry(begin).or_insert(FramePlace {
            file: last.file,
            offset: last.offset + last.bytes,
        });
        contents.begin = begin;
        self.hints.lock().clear();
        tracing::warn!(%begin, "a damaged part of the log is not needed here; the log now begins after it");
    }

    /// Writes a peer's records into a hole.
    ///
    /// # Errors
    /// The records are not the missing ones, or the disk fails. The hole then remains.
    pub fn fill(&self, hole: &Hole, runs: Vec<RecordRun>) -> io::Result<()> {
        let _files = self.holds.lock();
        let (file, layout) = {
            let contents = self.contents.read();
            (contents.files.get(&hole.file).cloned(), contents.layout)
        };
        let (Some(mut file), Some(layout)) = (file, layout) else {
            return Err(io::Error::other("the damaged file is gone"));
        };
        let mut region = BytesMut::with_capacity(hole.bytes as usize);
        let mut end = hole.from;
        for run in join_epochs(runs) {
            if run.previous_end != end || !is_whole(layout, &run) {
                return Err(io::Error::other(format!(
                    "the records from {end} on are incomplete or damaged"
                )));
            }
            end = run.end;
            let frame = Frame {
                epoch: run.epoch,
                previous_end: run.previous_end,
                end: run.end,
                vdl: Lsn::INVALID,
                synced_bytes: hole.offset,
                gaps: run.gaps,
                records: run.records,
            };
            frame.write_seeded(file.seed, &mut region);
        }
        if end != hole.until {
            return Err(io::Error::other(format!(
                "the records end at {end}, not at {}",
                hole.until
            )));
        }
        let frames_end = hole.offset + region.len() as u64;
        let is_at_end = hole.offset + hole.bytes == file.bytes;
        match (hole.bytes as usize).checked_sub(region.len()) {
            Some(0) => {}
            Some(_) if hole.was_readable => {
                return Err(io::Error::other(
                    "the hole held several frames; restart the node to mend it",
                ));
            }
            Some(_) if is_at_end => region.resize(hole.bytes as usize, 0),
            Some(left) if left >= FRAME_HEADER_BYTES => {
                Frame::filler(left).write_seeded(file.seed, &mut region)
            }
            _ => return Err(io::Error::other("the records do not fit into their place")),
        }
        let is_closed = self.contents.read().files.contains_key(&(hole.file + 1));
        if is_closed {
            unshare(&*self.disk, &file.path, &mut file.file)?;
            if let Some(known) = self.contents.write().files.get_mut(&hole.file) {
                known.file.clone_from(&file.file);
            }
        }
        file.file.write_at(&region, hole.offset)?;
        file.file.sync()?;
        let mut contents = self.contents.write();
        if is_at_end && let Some(file) = contents.files.get_mut(&hole.file) {
            file.bytes = frames_end;
        }
        let in_hole = |place: &FramePlace| {
            place.file == hole.file && place.offset.wrapping_sub(hole.offset) < hole.bytes
        };
        contents.places.retain(|_, place| !in_hole(place));
        if hole.from < hole.until {
            let place = FramePlace {
                file: hole.file,
                offset: hole.offset,
            };
            contents.places.insert(hole.from, place);
            contents.begin = contents.begin.min(hole.from);
        }
        self.hints.lock().clear();
        drop(contents);
        self.holes.lock().retain(|other| other != hole);
        Ok(())
    }
}

/// Joins consecutive runs of the same epoch.
fn join_epochs(runs: Vec<RecordRun>) -> Vec<RecordRun> {
    let mut joined: Vec<(RecordRun, BytesMut)> = Vec::new();
    for run in runs {
        match joined.last_mut() {
            Some((last, records)) if last.epoch == run.epoch && last.end == run.previous_end => {
                last.end = run.end;
                last.gaps.extend(run.gaps);
                records.extend_from_slice(&run.records);
            }
            _ => {
                let records = BytesMut::from(&run.records[..]);
                joined.push((run, records));
            }
        }
    }
    let whole = |(run, records): (RecordRun, BytesMut)| RecordRun {
        records: records.freeze(),
        ..run
    };
    joined.into_iter().map(whole).collect()
}

/// Whether a run contains the records that it announces, according to their own checksums.
fn is_whole(layout: WalLayout, run: &RecordRun) -> bool {
    let mut end = run.previous_end;
    for record in split_run(layout, end, &run.gaps, &run.records) {
        match record {
            Ok(record) if is_record(&run.records[record.at..record.at + record.length]) => end = record.end,
            _ => return false,
        }
    }
    end == run.end
}
