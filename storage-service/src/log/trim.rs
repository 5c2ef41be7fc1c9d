//! Removes whole files that are not needed, or that may not be kept any longer.

use std::collections::BTreeMap;
use std::io;

use types::Lsn;

use super::hot_log::{DurableLog, HotLog};

/// How many epochs to retain log for that nothing needs. Each has an entry in the history, which every start sends and persists.
const RETAINED_EPOCHS: usize = 128;

/// The parts of the log that are needed: the records that end above these LSNs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Needs {
    /// Needed for pages and WAL on this node, or by the holders of other shares. Never removed.
    pub own: Lsn,
    /// Needed by the member that has the least of the log, or by the archive. Kept up to a limit.
    pub members: Lsn,
    /// Needed by the replication slot that is furthest behind. Kept as long as the disk has room.
    pub slots: Lsn,
}

/// How urgently the log needs room on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskPressure {
    Low,
    /// The last tenth is in use.
    Short,
    /// Records are refused.
    Full,
}

/// The limits of a trim.
struct Limits {
    /// Bytes to keep at least, even if nothing needs them.
    unneeded_bytes: u64,
    /// Bytes to keep at most if only a member needs them.
    for_members_bytes: u64,
    /// Whether the disk has room for log that only slots need.
    has_room_for_slots: bool,
}

impl DurableLog {
    /// Whether more than [`RETAINED_EPOCHS`] epochs have started after `lsn`.
    fn is_long_ago(&self, lsn: Lsn) -> bool {
        let entry = self.history.entries().iter().nth_back(RETAINED_EPOCHS);
        entry.is_some_and(|entry| (lsn + 1..=self.scl).contains(&entry.start_lsn))
    }
}

impl HotLog {
    /// Returns the LSN from which recovery needs the history, or `None` if files are being removed or there are none.
    pub fn history_needed_from(&self) -> Option<Lsn> {
        let _files = self.holds.try_lock()?;
        let contents = self.contents.read();
        let begun_at = contents.files.values().map(|file| file.begun_at).min()?;
        Some(begun_at.min(contents.begin))
    }

    /// Closes the last file if it spans many epochs, so that it can be trimmed before it is full. The caller has locked the holds.
    fn close_file_of_many_epochs(&self) {
        let contents = self.contents.read();
        let is_due = contents
            .files
            .values()
            .next_back()
            .is_some_and(|last| contents.is_long_ago(last.begun_at));
        drop(contents);
        if is_due
            && self.is_sound()
            && let Err(error) = self.close_file()
        {
            tracing::warn!("the log could not begin a new file: {error}");
        }
    }

    /// Removes files that are not needed, oldest first, as long as the remaining files have the bytes that are to be
    /// kept. Log is kept for members only up to [`super::LogSettings::kept_bytes`], and only until the last tenth of
    /// the disk is in use. The second limit also applies to slots. On a full disk, only this node's own needs count.
    /// Returns the number of removed files.
    ///
    /// # Errors
    /// A file cannot be removed. It stays in the log, with those after it, until a later trim.
    pub fn trim(&self, needs: Needs) -> io::Result<usize> {
        self.trim_within(needs, |limits| limits)
    }

    /// Like [`HotLog::trim`], but the bytes that are to be kept go too, unless a member or a slot needs them.
    ///
    /// # Errors
    /// As for [`HotLog::trim`].
    pub fn trim_tightly(&self, mut needs: Needs) -> io::Result<usize> {
        needs.members = needs.members.min(needs.slots);
        self.trim_within(needs, |limits| Limits {
            unneeded_bytes: 0,
            for_members_bytes: limits.for_members_bytes.max(limits.unneeded_bytes),
            ..limits
        })
    }

    fn trim_within(&self, mut needs: Needs, adjust: fn(Limits) -> Limits) -> io::Result<usize> {
        let mut holds = self.holds.lock();
        holds.retain(|hold| hold.strong_count() > 0);
        needs.own = holds
            .iter()
            .filter_map(|hold| Some(*hold.upgrade()?))
            .fold(needs.own, Lsn::min);
        if self.disk_pressure() != DiskPressure::Low {
            self.drop_recycled()?;
        }
        self.close_file_of_many_epochs();
        let limits = adjust(self.limits());
        let mut removed = {
            let mut contents = self.contents.write();
            let file_of = |lsn| {
                let holds_it = contents.places.range(..=lsn).next_back();
                holds_it.map_or(0, |(_, place)| place.file)
            };
            let kept_from = match limits.has_room_for_slots {
                true => needs.own.min(needs.slots),
                false => needs.own,
            };
            let (kept_first, members_first) = (file_of(kept_from), file_of(needs.members));
            let mut bytes: u64 = contents.files.values().map(|file| file.bytes).sum();
            let mut removed = BTreeMap::new();
            while let Some((&number, file)) = contents.files.first_key_value()
                && number < kept_first
            {
                let is_kept_for_members = number >= members_first && bytes <= limits.for_members_bytes;
                let is_old = contents
                    .files
                    .get(&(number + 1))
                    .is_some_and(|next| contents.is_long_ago(next.begun_at));
                if is_kept_for_members || (!is_old && bytes - file.bytes < limits.unneeded_bytes) {
                    break;
                }
                bytes -= file.bytes;
                removed.extend(contents.files.pop_first());
            }
            if removed.is_empty() {
                return Ok(0);
            }
            let first = contents.files.first_key_value().map(|(number, _)| *number);
            contents.places.retain(|_, place| Some(place.file) >= first);
            if let Some((&begin, _)) = contents.places.first_key_value() {
                contents.begin = begin;
            }
            self.hints.lock().clear();
            removed
        };
        let count = removed.len();
        let retired = self.retire(&mut removed);
        // If a later trim passed over these, recovery would find a gap in the numbers.
        self.contents.write().files.append(&mut removed);
        retired.map(|()| count)
    }

    /// Whether the disk is nearly full and the log after `needed_from` contributes to that.
    pub fn should_be_shorter(&self, needed_from: Lsn) -> bool {
        let is_long = self.scl().bytes_since(needed_from) >= self.settings.file_bytes;
        is_long && self.rooms().any(|room| room.is_nearly_full())
    }

    pub fn disk_pressure(&self) -> DiskPressure {
        if self.is_waiting_for_space() {
            DiskPressure::Full
        } else if self.rooms().any(|room| room.is_short()) {
            DiskPressure::Short
        } else {
            DiskPressure::Low
        }
    }

    fn limits(&self) -> Limits {
        let unneeded_bytes = match self.is_waiting_for_space() {
            true => 0,
            false => self.settings.retention_bytes,
        };
        let is_crowded = self.disk_pressure() != DiskPressure::Low;
        Limits {
            unneeded_bytes,
            for_members_bytes: if is_crowded { 0 } else { self.settings.kept_bytes },
            has_room_for_slots: !is_crowded,
        }
    }
}
