//! The snapshots of a volume with shares. They differ in age, and around a split also in width.
//!
//! ```text
//! 0/1   ●─────●
//! 0/2           ╲──●─────●           A restore at │ takes the last ● of 0/4, 2/4 and 1/2.
//! 0/4                     ╲──●──│    A snapshot serves every share that it covers, so
//! 2/4                      ╲─●──│    nothing here needs to know when a split has happened.
//! 1/2           ╲───●──────●────│
//! ```

use types::{ArchivedShare, ArchivedSnapshot, Share, ShareCount};

use crate::{Inventory, Manifest, Result, SnapshotName, VolumeArchive};

/// Returns the part of an object's name that stands for a share. It is empty for the whole volume.
pub(crate) fn folder(share: Share) -> String {
    match share.is_whole() {
        true => String::new(),
        false => format!("{}-{}/", share.index(), share.count()),
    }
}

/// Splits a name into its share and the rest. The inverse of [`folder`].
pub(crate) fn split_folder(name: &str) -> Option<(Share, &str)> {
    let Some((prefix, rest)) = name.split_once('/') else {
        return Some((Share::WHOLE, name));
    };
    let share = prefix.replace('-', "/").parse().ok()?;
    (name.strip_prefix(&folder(share)) == Some(rest)).then_some((share, rest))
}

/// Whether each page of `share` is in one of the snapshots.
pub(crate) fn are_covering(snapshots: impl Iterator<Item = SnapshotName> + Clone, share: Share) -> bool {
    let mut parts = ShareCount::MAX.shares().filter(|part| share.covers(*part));
    parts.all(|part| snapshots.clone().any(|snapshot| snapshot.share.covers(part)))
}

impl Inventory {
    /// Returns the shares, so that each page is in one of them and each snapshot has all or none of a share.
    pub fn shares(&self) -> Vec<Share> {
        let (snapshots, mut shares, mut open) = (self.snapshots(), Vec::new(), vec![Share::WHOLE]);
        while let Some(share) = open.pop() {
            let is_part = |snapshot: &SnapshotName| snapshot.share != share && share.covers(snapshot.share);
            match share.halves() {
                Some(halves) if snapshots.iter().any(is_part) => open.extend(halves),
                _ => shares.push(share),
            }
        }
        shares.sort_by_key(|share| share.index());
        shares
    }

    /// Whether a complete snapshot has only a part of the pages.
    pub(crate) fn has_shares(&self) -> bool {
        self.snapshots().iter().any(|snapshot| !snapshot.share.is_whole())
    }

    /// Returns the complete snapshots that have all pages of `share`, oldest first.
    pub(crate) fn snapshots_of(&self, share: Share) -> Vec<SnapshotName> {
        let mut snapshots = self.snapshots();
        snapshots.retain(|snapshot| snapshot.share.covers(share));
        snapshots
    }
}

impl VolumeArchive {
    /// Describes the oldest and the newest whole snapshot with the pages of `share`.
    pub(crate) async fn summarize_share(&self, inventory: &Inventory, share: Share) -> Result<ArchivedShare> {
        let mut snapshots = inventory.snapshots_of(share);
        let oldest = self.first_whole(inventory, snapshots.clone()).await?;
        snapshots.reverse();
        let newest = self.first_whole(inventory, snapshots).await?;
        let describe = |Manifest { name, .. }| ArchivedSnapshot {
            lsn: name.applied,
            at_us: inventory.completed_at(name).0,
            share: name.share,
            reaches_end: inventory.gaps().iter().all(|gap| gap.end <= name.applied),
        };
        Ok(ArchivedShare {
            share,
            oldest_restore_time_us: oldest.map(|manifest| manifest.time.0),
            snapshot: newest.map(describe),
        })
    }
}
