//! Files that a copy's snapshot has in common with a relative's stay in that relative's folder.
//!
//! ```text
//! borrower   create .open ──► note the lender ──► create the loan ──► is the source's .json still there? ──► create .json
//! lender     delete .json ──► list ──► delete what no manifest or loan names
//! ```
//! A loan looks like an upload that never ends, in the lender's folder. So it meets a deleter as any upload does. It ends after the
//! borrower's snapshot. A deleted lender leaves its loans and their files, and whoever ends the last loan removes the rest.

use std::collections::{BTreeMap, BTreeSet};

use types::{COPY_IDENTIFIERS, Lsn, Share, VolumeId};
use uuid::Uuid;

use crate::inventory::manifest_name;
use crate::manifest::{CANCELED, piece_object};
use crate::volume::claim_name;
use crate::{
    Archive, ArchiveError, ArchivedFile, Inventory, Manifest, Result, SnapshotName, VolumeArchive, blocking,
};

/// The folder in which a borrower notes its lenders.
pub(crate) const LENDERS: &str = "lenders/";
/// How many snapshots of relatives to compare with a copy's.
const CANDIDATES: usize = 8;
/// How often to read a lender's loans while others end them.
const MAX_LISTINGS: usize = 4;

impl SnapshotName {
    /// Returns the name of this snapshot's loans. Nothing overtakes them, and they need no WAL.
    fn loan(self, borrower: VolumeId) -> SnapshotName {
        SnapshotName {
            applied: Lsn::MAX,
            log_from: Lsn(1 << 63 | self.id.as_u64_pair().1),
            share: Share::WHOLE,
            id: borrower.0,
        }
    }

    /// Returns the volume whose loan this is.
    pub(crate) fn borrower(self) -> Option<VolumeId> {
        (self.applied == Lsn::MAX && self != SnapshotName::FENCE).then_some(VolumeId(self.id))
    }
}

impl ArchivedFile {
    /// Returns what identifies the content, and the other volume whose folder has the pieces.
    pub(crate) fn content_and_lender(&self) -> (&str, Option<VolumeId>) {
        let lent = self.origin.rsplit_once('@');
        lent.and_then(|(content, lender)| Some((content, Some(VolumeId(lender.parse().ok()?)))))
            .unwrap_or((&self.origin, None))
    }

    pub(crate) fn lender(&self) -> Option<VolumeId> {
        self.content_and_lender().1
    }
}

/// Returns the loan that an object is, by its name in a volume's folder.
fn loan_of(name: &str) -> Option<SnapshotName> {
    manifest_name(name, ".open").filter(|snapshot| snapshot.borrower().is_some())
}

/// Whether an object, by its full name, may outlast the deletion of its volume.
pub(crate) fn may_remain(name: &str) -> bool {
    name.split_once('/')
        .is_some_and(|(_, name)| name.starts_with("files/") || loan_of(name).is_some())
}

/// Whether these objects, by their full names, are only what a deleted volume has left to its borrowers.
pub(crate) fn are_remains<'a>(mut names: impl Iterator<Item = &'a String> + Clone) -> bool {
    names.clone().all(|name| may_remain(name)) && names.any(|name| name.contains("/snapshots/"))
}

impl Inventory {
    pub(crate) fn lenders(&self) -> Vec<VolumeId> {
        let names = self.below(LENDERS);
        names
            .filter_map(|(name, _)| name[LENDERS.len()..].parse().ok().map(VolumeId))
            .collect()
    }
}

impl VolumeArchive {
    /// Whether the volume is a clone or a restore. Only these borrow, so the folder of any other has all that it needs.
    #[doc(hidden)]
    pub fn may_borrow(&self) -> bool {
        COPY_IDENTIFIERS.contains(&self.identity.facts.system_identifier)
    }

    /// Takes over the objects of the relative's snapshot that has most in common with `manifest`, and returns that snapshot.
    pub(crate) async fn borrow_files(
        &self,
        manifest: &mut Manifest,
    ) -> Result<Option<(VolumeId, SnapshotName)>> {
        let mut best = None;
        for (relative, snapshot) in self.nearest_snapshots(manifest.name).await? {
            let source = match relative.manifest(snapshot).await {
                Err(error) if error.is_temporary() => return Err(error),
                Err(_) => continue,
                Ok(source) => source,
            };
            let common: u64 = manifest.in_common(&source).map(|(_, file)| file.bytes).sum();
            if common > best.as_ref().map_or(0, |(most, _, _)| *most) {
                best = Some((common, relative, source));
            }
        }
        let Some((_, relative, source)) = best else {
            return Ok(None);
        };
        self.take_over(manifest, &relative, &relative.inventory().await?, &source);
        Ok(Some((relative.identity.volume, source.name)))
    }

    /// Returns the snapshots of other volumes with the same base that are nearest to `own` in the log.
    async fn nearest_snapshots(&self, own: SnapshotName) -> Result<Vec<(VolumeArchive, SnapshotName)>> {
        let mut all = Vec::new();
        for identity in self.archive.volumes().await? {
            if identity.base != self.identity.base || identity.volume == self.identity.volume {
                continue;
            }
            let relative = match self.archive.open(identity.volume).await {
                Err(error) if error.is_temporary() => return Err(error),
                Err(_) => continue,
                Ok(relative) => relative,
            };
            let mut snapshots = relative.list("snapshots").await?.snapshots();
            snapshots.retain(|snapshot| snapshot.share == own.share);
            let later = snapshots.partition_point(|snapshot| snapshot.applied <= own.applied);
            let neighbors = snapshots
                .into_iter()
                .take(later + 1)
                .skip(later.saturating_sub(1));
            all.extend(neighbors.map(|snapshot| (relative.clone(), snapshot)));
        }
        all.sort_by_key(|(_, snapshot)| snapshot.applied.0.abs_diff(own.applied.0));
        all.truncate(CANDIDATES);
        Ok(all)
    }

    /// Tells each lender which files a snapshot needs. Its upload must have begun.
    pub(crate) async fn create_loans(&self, manifest: &Manifest) -> Result<()> {
        let mut lent = BTreeMap::<_, Vec<_>>::new();
        for file in &manifest.files {
            if let Some(lender) = file.lender() {
                lent.entry(lender).or_default().push(file.clone());
            }
        }
        for (lender, files) in lent {
            self.create(&format!("{LENDERS}{lender}"), Vec::new()).await?;
            let loan = Manifest {
                name: manifest.name.loan(self.identity.volume),
                format: manifest.format.clone(),
                time: manifest.time,
                files,
            };
            let name = format!("{lender}/{}", loan.name.begun());
            self.archive.create(&name, self.stored_manifest(&loan)?).await?;
        }
        Ok(())
    }
}

impl Archive {
    pub(crate) async fn is_complete(&self, volume: VolumeId, snapshot: SnapshotName) -> Result<bool> {
        let name = format!("{volume}/{}", snapshot.complete());
        match self.request().head(&name).await {
            Err(ArchiveError::Missing(_)) => Ok(false),
            found => Ok(found?.bytes != CANCELED.len() as u64),
        }
    }

    /// Lists the names in a part of a volume's folder, without the volume.
    pub(crate) async fn names(&self, volume: VolumeId, folder: &str) -> Result<Vec<String>> {
        let prefix = format!("{volume}/");
        let objects = self.request().list(&format!("{prefix}{folder}")).await?;
        let names = objects.iter().filter_map(|(name, _)| name.strip_prefix(&prefix));
        Ok(names.map(str::to_owned).collect())
    }

    /// Deletes the loans of a lender whose snapshots are gone, and returns them. `names` are those in its folder of snapshots.
    pub(crate) async fn end_loans(&self, lender: VolumeId, names: &[String]) -> Result<Vec<SnapshotName>> {
        let mut ended = Vec::new();
        let loans = Vec::from_iter(names.iter().filter_map(|name| loan_of(name)));
        for borrower in BTreeSet::from_iter(loans.iter().filter_map(|loan| loan.borrower())) {
            let names = self.names(borrower, "snapshots").await?;
            // A canceled upload leaves a `.json` for good, and a damaged archive may have lost an `.open`.
            let mut needed = BTreeSet::new();
            for name in &names {
                needed.extend(manifest_name(name, ".open"));
                if let Some(snapshot) = manifest_name(name, ".json")
                    && !names.contains(&snapshot.begun())
                    && self.is_complete(borrower, snapshot).await?
                {
                    needed.insert(snapshot);
                }
            }
            let needed = BTreeSet::from_iter(needed.iter().map(|snapshot| snapshot.loan(borrower)));
            for loan in &loans {
                if loan.borrower() == Some(borrower) && !needed.contains(loan) {
                    let name = format!("{lender}/{}", loan.begun());
                    self.request().delete(&name).await?;
                    ended.push(*loan);
                }
            }
        }
        Ok(ended)
    }

    /// Ends the loans that are no longer needed. If the lender has been deleted, their files go too.
    pub(crate) async fn settle_with(&self, lender: VolumeId) -> Result<()> {
        self.end_loans(lender, &self.names(lender, "snapshots").await?)
            .await?;
        if !self.has(&claim_name(lender)).await? {
            self.delete_unlent_files(lender).await?;
            self.remove_empty_folder(lender).await?;
        }
        Ok(())
    }

    /// Deletes the files of a volume without snapshots that no loan names. Without the key, any loan keeps all of them.
    pub(crate) async fn delete_unlent_files(&self, volume: VolumeId) -> Result<()> {
        let mut files = self.names(volume, "files").await?;
        if let Some(lent) = self.lent_objects(volume).await? {
            files.retain(|name| piece_object(name).is_none_or(|object| !lent.contains(&object)));
            let names = Vec::from_iter(files.iter().map(|name| format!("{volume}/{name}")));
            self.delete_all(&names).await?;
        }
        Ok(())
    }

    /// Returns `None` if all files must stay: the volume has a snapshot of its own, or a loan cannot be read.
    async fn lent_objects(&self, volume: VolumeId) -> Result<Option<BTreeSet<Uuid>>> {
        // A listing may miss both a loan that ends and one that takes over its files. The next one has the latter.
        let mut names = self.names(volume, "snapshots").await?;
        'listing: for _ in 0..MAX_LISTINGS {
            let later = self.names(volume, "snapshots").await?;
            let earlier = std::mem::replace(&mut names, later);
            let mut lent = BTreeSet::new();
            for name in BTreeSet::from_iter(earlier.iter().chain(&names)) {
                if loan_of(name).is_none() {
                    return Ok(None);
                }
                match self.read_manifest(&format!("{volume}/{name}")).await {
                    Ok(loan) => lent.extend(loan.files.iter().map(|file| file.object)),
                    Err(ArchiveError::Missing(_)) => continue 'listing,
                    Err(error) if error.is_temporary() => return Err(error),
                    Err(_) => return Ok(None),
                }
            }
            return Ok(Some(lent));
        }
        Ok(None)
    }

    pub(crate) async fn remove_empty_folder(&self, volume: VolumeId) -> Result<()> {
        match self.names(volume, "").await?.is_empty() {
            true => blocking(|| self.objects.remove_folder(&volume.to_string())),
            false => Ok(()),
        }
    }
}
