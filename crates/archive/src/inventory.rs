//! The objects of a volume's archive, and what follows from their names.

use std::collections::BTreeMap;
use std::ops::Range;

use types::{ArchiveSummary, ArchivedShare, ClusterFacts, Lsn};

use crate::manifest::CANCELED;
use crate::{ArchiveError, Object, Result, SnapshotName, Timestamp, VolumeArchive};

/// A listing of a volume's archive. Objects with unknown names count only for its size.
#[derive(Clone, Debug)]
pub struct Inventory {
    facts: ClusterFacts,
    pub(crate) objects: BTreeMap<String, Object>,
    /// The objects with WAL, by start and end. They may overlap, and are the same where they do.
    pub(crate) wal: BTreeMap<(Lsn, Lsn), Object>,
    /// The files of the volume's lenders, by their full names.
    pub(crate) lent: BTreeMap<String, Object>,
}

/// Returns the snapshot whose manifest an object is.
pub(crate) fn manifest_name(name: &str, suffix: &str) -> Option<SnapshotName> {
    SnapshotName::parse(name.strip_prefix("snapshots/")?.strip_suffix(suffix)?)
}

/// Returns the name of the object with a range of WAL, which is inside one WAL segment.
pub(crate) fn wal_name(facts: &ClusterFacts, range: &Range<Lsn>) -> String {
    let (file, segment) = (facts.wal_file_name(range.start), facts.wal_segment(range.start));
    if *range == segment {
        return format!("wal/{file}.zst");
    }
    let [from, to] = [range.start, range.end].map(|lsn| lsn.bytes_since(segment.start));
    format!("parts/{file}.{from:08X}.{to:08X}.zst")
}

fn wal_range(facts: &ClusterFacts, name: &str) -> Option<Range<Lsn>> {
    let (folder, rest) = name.split_once('/')?;
    let mut fields = rest.split('.');
    let segment = facts.wal_segment_named(fields.next()?)?;
    let mut lsn = || {
        segment
            .start
            .0
            .checked_add(u64::from_str_radix(fields.next()?, 16).ok()?)
            .map(Lsn)
    };
    let range = if folder == "wal" {
        segment.clone()
    } else {
        lsn()?..lsn()?
    };
    (!range.is_empty() && range.end <= segment.end && wal_name(facts, &range) == name).then_some(range)
}

impl Inventory {
    pub(crate) fn new(facts: ClusterFacts) -> Inventory {
        Inventory {
            facts,
            objects: BTreeMap::new(),
            wal: BTreeMap::new(),
            lent: BTreeMap::new(),
        }
    }

    pub(crate) fn insert(&mut self, name: String, object: Object) {
        if let Some(range) = wal_range(&self.facts, &name) {
            self.wal.insert((range.start, range.end), object);
        }
        self.objects.insert(name, object);
    }

    pub(crate) fn below(&self, folder: &'static str) -> impl Iterator<Item = (&String, &Object)> {
        self.objects
            .range(folder.to_owned()..)
            .take_while(move |(name, _)| name.starts_with(folder))
    }

    fn manifests(&self, suffix: &str) -> Vec<SnapshotName> {
        let names = self
            .below("snapshots/")
            .filter(|(_, object)| object.bytes != CANCELED.len() as u64);
        let mut names: Vec<_> = names
            .filter_map(|(name, _)| manifest_name(name, suffix))
            .filter(|name| *name != SnapshotName::FENCE)
            .collect();
        names.sort_unstable();
        names
    }

    /// Returns the complete snapshots of all shares, oldest first.
    pub fn snapshots(&self) -> Vec<SnapshotName> {
        self.manifests(".json")
    }

    /// Returns the snapshots whose upload has begun, including the complete ones and the loans.
    pub(crate) fn begun(&self) -> Vec<SnapshotName> {
        self.manifests(".open")
    }

    pub(crate) fn completed_at(&self, snapshot: SnapshotName) -> Timestamp {
        self.objects[&snapshot.complete()].written
    }

    /// Returns the end of what is archived, which may be inside a record. It is invalid if there is nothing.
    pub fn end(&self) -> Lsn {
        let applied = self.snapshots().pop().map(|snapshot| snapshot.applied);
        self.wal
            .keys()
            .map(|(_, end)| *end)
            .chain(applied)
            .max()
            .unwrap_or_default()
    }

    /// Returns the parts of `wanted` that no object has.
    pub(crate) fn missing(&self, wanted: Range<Lsn>) -> Vec<Range<Lsn>> {
        let (mut missing, mut at) = (Vec::new(), wanted.start);
        for &(start, end) in self.wal.keys().take_while(|(start, _)| *start < wanted.end) {
            missing.extend((at < start).then_some(at..start));
            at = at.max(end);
        }
        missing.extend((at < wanted.end).then_some(at..wanted.end));
        missing
    }

    /// Whether all WAL in `wanted` is archived.
    pub fn has_wal(&self, wanted: Range<Lsn>) -> bool {
        self.missing(wanted).is_empty()
    }

    pub(crate) fn check_wal(&self, wanted: Range<Lsn>) -> Result<()> {
        self.missing(wanted)
            .into_iter()
            .next()
            .map_or(Ok(()), |gap| Err(ArchiveError::Gap(gap)))
    }

    /// Returns how far the WAL continues from `start` without a gap.
    pub(crate) fn reach(&self, start: Lsn) -> Lsn {
        self.missing(start..Lsn::MAX)
            .first()
            .map_or(start, |gap| gap.start)
    }

    /// Returns the WAL that is missing after the oldest snapshot.
    pub fn gaps(&self) -> Vec<Range<Lsn>> {
        self.snapshots()
            .first()
            .map_or_else(Vec::new, |oldest| self.missing(oldest.log_from..self.end()))
    }

    /// Returns the range of the object that has the byte at `lsn`, and most of what follows.
    pub(crate) fn wal_at(&self, lsn: Lsn) -> Option<Range<Lsn>> {
        let candidates = self
            .wal
            .range((self.facts.wal_segment(lsn).start, Lsn::INVALID)..=(lsn, Lsn::MAX));
        candidates
            .rev()
            .map(|(&(start, end), _)| start..end)
            .filter(|range| range.end > lsn)
            .max_by_key(|range| range.end)
    }
}

impl VolumeArchive {
    /// Summarizes an inventory. This reads the oldest and the newest manifest.
    ///
    /// # Errors
    /// The store fails.
    pub async fn summarize(&self, inventory: &Inventory) -> Result<ArchiveSummary> {
        Ok(self.summarize_shares(inventory).await?.0)
    }

    /// Does the same, and also describes each of [`Inventory::shares`].
    ///
    /// # Errors
    /// The store fails.
    pub async fn summarize_shares(
        &self,
        inventory: &Inventory,
    ) -> Result<(ArchiveSummary, Vec<ArchivedShare>)> {
        let mut shares = Vec::new();
        for share in inventory.shares() {
            shares.push(self.summarize_share(inventory, share).await?);
        }
        let oldest_times: Option<Vec<_>> = shares.iter().map(|share| share.oldest_restore_time_us).collect();
        // `None` is less than any value.
        let least = |value: fn(&ArchivedShare) -> Option<_>| shares.iter().map(value).min().flatten();
        let last_wal = inventory.wal.iter().max_by_key(|((_, end), _)| *end);
        let summary = ArchiveSummary {
            archived_lsn: inventory.end(),
            archived_at_us: last_wal.map(|(_, object)| object.written.0),
            oldest_restore_time_us: oldest_times.and_then(|times| times.into_iter().max()),
            snapshot_lsn: least(ArchivedShare::usable_snapshot).map(|snapshot| snapshot.lsn),
            snapshot_at_us: least(|share| share.snapshot).map(|snapshot| snapshot.at_us),
            verified_at_us: inventory
                .below("verified.")
                .map(|(_, object)| object.written.0)
                .max(),
            bytes: inventory.objects.values().map(|object| object.bytes).sum(),
            gaps: inventory.gaps().len() as u64,
            archive_id: self.id,
        };
        Ok((summary, shares))
    }
}
