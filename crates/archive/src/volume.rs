//! An archive, and the part of it that belongs to one volume.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};
use types::{Base, ClusterFacts, PgMajor, VolumeId, VolumeName, is_wal_segment_size};
use uuid::Uuid;

use crate::inventory::wal_name;
use crate::loans::are_remains;
use crate::manifest::StoredManifest;
use crate::store::{LARGE_BYTES, RealStore};
use crate::{ArchiveError, ArchiveKey, Inventory, Location, Objects, Result, blocking, envelope};

/// The version of the layout and of the envelopes.
const FORMAT: u32 = 1;
/// How many large objects to upload at a time, of all volumes together. Each is held in memory. One snapshot leaves two to the WAL.
const LARGE_UPLOADS: usize = 10;

/// A store with the archives of any number of volumes.
#[derive(Clone, Debug)]
pub struct Archive {
    /// The location, for messages and comparisons.
    pub url: String,
    pub(crate) objects: Arc<dyn Objects>,
    large_uploads: Arc<Semaphore>,
    pub(crate) key: Option<ArchiveKey>,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Counters {
    requests: AtomicU64,
    sent_bytes: AtomicU64,
}

/// The description of an archived volume. It never changes, and is not encrypted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
    pub base: Base,
    pub facts: ClusterFacts,
}

impl Identity {
    fn describes(&self, volume: VolumeId) -> bool {
        self.volume == volume && is_wal_segment_size(self.facts.wal_segment_bytes)
    }
}

/// The content of `volume.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Claim {
    format: u32,
    pub identity: Identity,
    pub key_fingerprint: Option<String>,
    #[serde(default)]
    pub archive_id: Uuid,
}

impl Claim {
    /// Refuses the claim of a later release, whatever its other keys are.
    fn check_format(json: &serde_json::Value) -> Result<()> {
        let too_new = |why| ArchiveError::Settings(format!("the archive needs a newer pg_quorum: {why}"));
        let number = |path| u32::deserialize(json.pointer(path)?).ok();
        if let Some(format) = number("/format").filter(|format| *format != FORMAT) {
            return Err(too_new(format!("unknown format {format}, expected {FORMAT}")));
        }
        match number("/identity/facts/pg_major").map(PgMajor::try_from) {
            Some(Err(unsupported)) => Err(too_new(unsupported.to_string())),
            Some(Ok(_)) | None => Ok(()),
        }
    }
}

/// The archive of one volume. Names of objects are relative to its folder.
#[derive(Clone, Debug)]
pub struct VolumeArchive {
    pub(crate) archive: Archive,
    pub identity: Identity,
    /// `None` if `volume.json` is lost.
    pub(crate) id: Option<Uuid>,
}

pub(crate) fn claim_name(volume: VolumeId) -> String {
    format!("{volume}/volume.json")
}

impl Archive {
    pub fn new(url: String, objects: Arc<dyn Objects>, key: Option<ArchiveKey>) -> Archive {
        Archive {
            url,
            objects,
            large_uploads: Arc::new(Semaphore::new(LARGE_UPLOADS)),
            key,
            counters: Arc::default(),
        }
    }

    /// Prepares the use of a real store, without a request. The file of credentials overrides the environment.
    ///
    /// # Errors
    /// A file cannot be read, or a setting is invalid.
    pub fn at(location: &Location, credentials: Option<&Path>, key: Option<&Path>) -> Result<Archive> {
        let store = Arc::new(RealStore::new(location, credentials)?);
        Ok(Archive::new(
            location.to_string(),
            store,
            key.map(ArchiveKey::read).transpose()?,
        ))
    }

    /// Returns the same archive with counters of its own.
    #[must_use]
    pub fn counted_separately(&self) -> Archive {
        Archive {
            counters: Arc::default(),
            ..self.clone()
        }
    }

    pub fn requests(&self) -> u64 {
        self.counters.requests.load(Ordering::Relaxed)
    }

    pub fn sent_bytes(&self) -> u64 {
        self.counters.sent_bytes.load(Ordering::Relaxed)
    }

    /// Whether a large object of any volume is on its way to a bucket. Unlike a write to a folder, that fails if it stalls.
    pub fn is_sending_to_bucket(&self) -> bool {
        self.large_uploads.available_permits() < LARGE_UPLOADS
            && matches!(self.url.parse(), Ok(Location::Bucket(_)))
    }

    /// Waits until an object of this size may be uploaded.
    pub(crate) async fn upload_permit(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        if bytes < LARGE_BYTES {
            return None;
        }
        self.large_uploads.acquire().await.ok()
    }

    /// Returns the store, for one request.
    pub(crate) fn request(&self) -> &dyn Objects {
        self.counters.requests.fetch_add(1, Ordering::Relaxed);
        &*self.objects
    }

    pub(crate) async fn create(&self, name: &str, content: Vec<u8>) -> Result<bool> {
        let sealed = blocking(|| envelope::seal(self.key.as_ref(), name, content))?;
        self.counters
            .sent_bytes
            .fetch_add(sealed.len() as u64, Ordering::Relaxed);
        self.request().create(name, sealed).await
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes> {
        let stored = self.request().get(name).await?;
        blocking(|| envelope::open(self.key.as_ref(), name, stored))
    }

    pub(crate) async fn has(&self, name: &str) -> Result<bool> {
        match self.request().head(name).await {
            Err(ArchiveError::Missing(_)) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Lists the volumes whose description can be read.
    ///
    /// # Errors
    /// The store fails.
    pub async fn volumes(&self) -> Result<Vec<Identity>> {
        let mut volumes = Vec::new();
        for folder in self.request().folders().await? {
            let Ok(uuid) = folder.parse() else { continue };
            match self.read_claim(VolumeId(uuid)).await {
                Ok(claim) => volumes.push(claim.identity),
                Err(error) if error.is_temporary() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(volumes)
    }

    /// Opens a volume's archive for reading.
    ///
    /// # Errors
    /// The store fails or does not have the volume, or the key is not the volume's.
    pub async fn open(&self, volume: VolumeId) -> Result<VolumeArchive> {
        match self.read_claim(volume).await {
            Err(lost @ (ArchiveError::Missing(_) | ArchiveError::Damaged { .. })) => {
                self.open_by_manifest(volume, lost).await
            }
            claim => self.open_by_claim(claim?),
        }
    }

    /// Fails with `lost` if there are objects, but no manifest that can be read.
    async fn open_by_manifest(&self, volume: VolumeId, lost: ArchiveError) -> Result<VolumeArchive> {
        let objects = self.request().list(&volume.to_string()).await?;
        for (name, _) in objects.iter().filter(|(name, _)| name.contains("/snapshots/")) {
            if let Ok(json) = envelope::open(self.key.as_ref(), name, self.request().get(name).await?)
                && let Ok(StoredManifest { identity, .. }) = serde_json::from_slice(&json)
                && identity.describes(volume)
            {
                return Ok(VolumeArchive {
                    archive: self.clone(),
                    identity,
                    id: None,
                });
            }
        }
        Err(
            if objects.is_empty() || are_remains(objects.iter().map(|(name, _)| name)) {
                ArchiveError::NoVolume(volume)
            } else {
                lost
            },
        )
    }

    fn open_by_claim(&self, claim: Claim) -> Result<VolumeArchive> {
        if claim.key_fingerprint != self.key.as_ref().map(ArchiveKey::fingerprint) {
            return Err(claim
                .key_fingerprint
                .map_or(ArchiveError::NotEncrypted, ArchiveError::KeyNeeded));
        }
        Ok(VolumeArchive {
            archive: self.clone(),
            identity: claim.identity,
            id: Some(claim.archive_id),
        })
    }

    /// Opens a volume's archive for writing, if it has been begun and has its `volume.json`. This takes one request.
    ///
    /// # Errors
    /// As for [`Archive::open`], or the folder belongs to another volume with the same UUID.
    pub async fn claimed(&self, identity: &Identity) -> Result<Option<VolumeArchive>> {
        match self.read_claim(identity.volume).await {
            Err(ArchiveError::Missing(_)) => Ok(None),
            claim => self.open_by_claim(claim?)?.owned_by(identity).map(Some),
        }
    }

    /// Opens a volume's archive for writing. It begins one, or replaces a lost `volume.json`, if necessary.
    ///
    /// # Errors
    /// As for [`Archive::claimed`].
    pub async fn claim(&self, identity: &Identity) -> Result<VolumeArchive> {
        self.claim_as(identity, Uuid::new_v4()).await
    }

    pub(crate) async fn claim_as(&self, identity: &Identity, archive_id: Uuid) -> Result<VolumeArchive> {
        if let Some(claimed) = self.claimed(identity).await? {
            return Ok(claimed);
        }
        match self.open(identity.volume).await {
            Err(ArchiveError::NoVolume(_)) => {}
            opened => drop(opened?.owned_by(identity)?),
        }
        let key_fingerprint = self.key.as_ref().map(ArchiveKey::fingerprint);
        let claim = Claim {
            format: FORMAT,
            identity: identity.clone(),
            key_fingerprint,
            archive_id,
        };
        let name = claim_name(identity.volume);
        let json = serde_json::to_vec_pretty(&claim).map_err(std::io::Error::from)?;
        self.request()
            .create(&name, envelope::seal(None, &name, json)?)
            .await?;
        self.claimed(identity).await?.ok_or(ArchiveError::Missing(name))
    }

    pub(crate) async fn list_of(&self, identity: &Identity, folder: &str) -> Result<Inventory> {
        let (mut inventory, prefix) = (Inventory::new(identity.facts), format!("{}/", identity.volume));
        for (name, object) in self.request().list(&format!("{prefix}{folder}")).await? {
            if let Some(name) = name.strip_prefix(&prefix) {
                inventory.insert(name.to_owned(), object);
            }
        }
        Ok(inventory)
    }

    pub(crate) async fn read_claim(&self, volume: VolumeId) -> Result<Claim> {
        let name = claim_name(volume);
        let json = envelope::open(None, &name, self.request().get(&name).await?)?;
        let damaged = |error| ArchiveError::damaged(&name, error);
        let json = serde_json::from_slice(&json).map_err(damaged)?;
        Claim::check_format(&json)?;
        let claim: Claim = serde_json::from_value(json).map_err(damaged)?;
        if !claim.identity.describes(volume) {
            return Err(ArchiveError::damaged(&name, "it does not describe this volume"));
        }
        Ok(claim)
    }
}

impl VolumeArchive {
    #[doc(hidden)]
    pub fn store(&self) -> &Archive {
        &self.archive
    }

    pub fn url(&self) -> &str {
        &self.archive.url
    }

    /// See [`types::ArchiveSummary::archive_id`].
    pub fn id(&self) -> Option<Uuid> {
        self.id
    }

    fn owned_by(self, owner: &Identity) -> Result<VolumeArchive> {
        let Identity {
            volume, base, facts, ..
        } = self.identity;
        if (base, facts) != (owner.base, owner.facts) {
            return Err(ArchiveError::OtherVolume {
                volume,
                system_identifier: facts.system_identifier,
            });
        }
        Ok(self)
    }

    /// Lists all objects.
    ///
    /// # Errors
    /// The store fails.
    pub async fn inventory(&self) -> Result<Inventory> {
        // The snapshots come first, so that the second listing has everything that they name.
        let mut inventory = self.list("snapshots").await?;
        for (name, object) in self.list("").await?.objects {
            if !name.starts_with("snapshots/") {
                inventory.insert(name, object);
            }
        }
        for lender in inventory.lenders() {
            let files = self.archive.request().list(&format!("{lender}/files")).await?;
            inventory.lent.extend(files);
        }
        // A listing may miss an object that is created meanwhile, and still show a later one.
        if !inventory.gaps().is_empty() {
            let listed_end = inventory.end();
            for (&(start, end), object) in self.list("").await?.wal.range(..(listed_end, listed_end)) {
                inventory.insert(wal_name(&self.identity.facts, &(start..end)), *object);
            }
        }
        Ok(inventory)
    }

    pub(crate) async fn list(&self, folder: &str) -> Result<Inventory> {
        self.archive.list_of(&self.identity, folder).await
    }

    pub(crate) fn full_name(&self, name: &str) -> String {
        format!("{}/{name}", self.identity.volume)
    }

    pub(crate) async fn create(&self, name: &str, content: Vec<u8>) -> Result<bool> {
        self.archive.create(&self.full_name(name), content).await
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes> {
        self.archive.get(&self.full_name(name)).await
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        self.archive.request().delete(&self.full_name(name)).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_claim_of_a_later_release_is_not_called_damaged() {
        for claim in [
            json!({"format": FORMAT + 1, "identity": "in another form"}),
            json!({"format": FORMAT, "identity": {"facts": {"pg_major": 99}}}),
        ] {
            let message = Claim::check_format(&claim).unwrap_err().to_string();
            assert!(
                message.starts_with("the archive needs a newer pg_quorum"),
                "{message}"
            );
        }
    }
}
