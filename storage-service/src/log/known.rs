//! What a process still knows of log files that it has had open: those of a segment that was closed for being idle, and those that
//! a clone shares with its original.
//!
//! Recovery then reads each file only from its last known frame on. The log before that is as trustworthy as if it had stayed
//! open: it is synced, and readers and the scrub verify it. Nothing of this is stored, so a restart reads the files.

use std::collections::BTreeMap;

use types::Lsn;

use super::HotLog;
use super::recover::FramePlace;

/// The least distance between the frames to remember, apart from the last one of each file.
const DISTANCE_BYTES: u64 = 1 << 20;

/// Places of synced frames with their previous ends, in order, by file. They include each file's first frame that counts.
#[derive(Clone, Default, Debug)]
pub struct KnownFrames(BTreeMap<u64, Vec<(Lsn, FramePlace)>>);

impl KnownFrames {
    pub(super) fn of_file(&self, number: u64) -> &[(Lsn, FramePlace)] {
        self.0.get(&number).map_or(&[], Vec::as_slice)
    }
}

impl HotLog {
    /// Returns frames that begin below `end`. Returns none if the log has holes or has failed.
    pub fn known_frames(&self, end: Lsn) -> KnownFrames {
        let mut known = KnownFrames::default();
        if !self.is_sound() {
            return known;
        }
        for (&lsn, &place) in self.contents.read().places.range(..end) {
            let frames = known.0.entry(place.file).or_default();
            if let [.., (_, before), (_, last)] = frames[..]
                && last.offset < before.offset + DISTANCE_BYTES
            {
                frames.pop();
            }
            frames.push((lsn, place));
        }
        known
    }
}
