//! This segment's copies of the volume's values (`quorum::values`).
//!
//! ```text
//! configuration, statistics, database, working-set, quota, loss-bound, followers
//!     MAGIC, epoch and number of the version (little-endian), content, CRC-32C of all that
//! ```
//! Only the versions, the database record, the quota, the bound on loss and the followers are kept in memory. While a file is damaged,
//! the segment answers no load of it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorum::follow::{KnownFollower, SavedBound};
use quorum::quota::Quota;
use quorum::values::{DatabaseRecord, SavedValue, ValueKey, ValueName, ValueVersion};
use quorum::{Refusal, Refused, RequestContext};
use tokio::sync::watch;

use super::Segment;
use super::slots::verified;
use crate::disk::{Disk, is_no_space};

/// Ends with the version of the format.
const MAGIC: &[u8] = b"PGQVALUE1";

/// The file of one value. All functions but [`ValueFile::version`], [`ValueFile::record`] and those for the quota and the bound block.
pub(crate) struct ValueFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    name: ValueKey,
    followers: Mutex<Option<Vec<KnownFollower>>>,
    record: Mutex<Option<DatabaseRecord>>,
    quota: watch::Sender<Option<Quota>>,
    loss_bound: Mutex<SavedBound>,
    /// `None` while the file is damaged.
    version: Mutex<Option<ValueVersion>>,
    /// Held while the file is read or written.
    access: Mutex<()>,
}

impl ValueFile {
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, name: impl Into<ValueKey>) -> ValueFile {
        let name = name.into();
        let file = ValueFile {
            disk,
            path: dir.join(name.as_str()),
            name,
            followers: Mutex::default(),
            record: Mutex::default(),
            quota: watch::Sender::new(None),
            loss_bound: Mutex::default(),
            version: Mutex::new(Some(ValueVersion::NONE)),
            access: Mutex::default(),
        };
        file.read();
        file
    }

    /// Returns `None` if the file is damaged.
    pub fn version(&self) -> Option<ValueVersion> {
        *self.version.lock()
    }

    /// Returns `None` if the file is damaged.
    pub fn read(&self) -> Option<SavedValue> {
        let (_access, version) = (self.access.lock(), self.version());
        let saved = match self.disk.read(&self.path) {
            Ok(Some(stored)) => decode(&stored),
            Ok(None) if version == Some(ValueVersion::NONE) => Some(SavedValue::default()),
            Ok(None) | Err(_) => None,
        };
        if saved.is_none() && version.is_some() {
            tracing::error!(
                "{} cannot be read and will be copied from the peers",
                self.path.display()
            );
        }
        self.remember(saved.as_ref());
        saved
    }

    /// Returns the volume's own database record, if this file has one.
    pub fn record(&self) -> Option<DatabaseRecord> {
        self.record.lock().clone()
    }

    /// Returns the quota, if this file has one. It may be inherited.
    pub fn quota(&self) -> Option<Quota> {
        *self.quota.borrow()
    }

    pub fn watch_quota(&self) -> watch::Receiver<Option<Quota>> {
        self.quota.subscribe()
    }

    /// Returns the volume's own bound on loss, or the default. Damage to the file does not lift a bound that was read before.
    pub fn loss_bound(&self) -> SavedBound {
        *self.loss_bound.lock()
    }

    /// Returns the known followers, if they have ever been saved.
    pub fn followers(&self) -> Option<Vec<KnownFollower>> {
        self.followers.lock().clone()
    }

    /// The same for a closed segment.
    pub fn read_followers(disk: &dyn Disk, dir: &Path) -> Option<Vec<KnownFollower>> {
        let stored = disk.read(&dir.join(ValueKey::Followers.as_str())).ok()??;
        serde_json::from_slice(&decode(&stored)?.content).ok()
    }

    fn remember(&self, saved: Option<&SavedValue>) {
        *self.version.lock() = saved.map(|saved| saved.version);
        if self.name == ValueName::Database.into() {
            *self.record.lock() = saved.and_then(DatabaseRecord::of);
        } else if self.name == ValueName::Quota.into() {
            self.quota.send_replace(saved.and_then(Quota::of));
        } else if let (ValueKey::Named(ValueName::LossBound), Some(saved)) = (self.name, saved) {
            *self.loss_bound.lock() = SavedBound::of(saved);
        } else if let (ValueKey::Followers, Some(saved)) = (self.name, saved) {
            *self.followers.lock() = serde_json::from_slice(&saved.content).ok();
        }
    }

    /// Makes `new` durable, unless this or a newer version is.
    pub fn persist(&self, new: &SavedValue) -> io::Result<()> {
        let (_access, version) = (self.access.lock(), self.version());
        if version < Some(new.version) {
            self.disk.replace(&self.path, &encode(new))?;
            self.remember(Some(new));
        }
        Ok(())
    }

    /// Persists the value of the volume from which this segment is cloned or restored.
    pub fn inherit(&self, mut original: SavedValue) -> io::Result<()> {
        original.version = original.version.inherited();
        self.persist(&original)
    }
}

fn encode(saved: &SavedValue) -> Vec<u8> {
    let ValueVersion { epoch, number } = saved.version;
    let mut stored = [MAGIC, &epoch.to_le_bytes(), &number.to_le_bytes(), &saved.content].concat();
    stored.extend(crc32c::crc32c(&stored).to_le_bytes());
    stored
}

fn decode(stored: &[u8]) -> Option<SavedValue> {
    let (epoch, rest) = verified(stored)?.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (number, content) = rest.split_first_chunk()?;
    Some(SavedValue {
        version: ValueVersion {
            epoch: u64::from_le_bytes(*epoch),
            number: u64::from_le_bytes(*number),
        },
        content: content.to_vec(),
    })
}

/// These functions block.
impl Segment {
    pub(crate) fn value_file(&self, name: impl Into<ValueKey>) -> &ValueFile {
        &self.values[name.into().index()]
    }

    /// Returns a value, without its content unless it is newer than `known`.
    pub(crate) fn load_value(&self, name: ValueKey, known: ValueVersion) -> Result<SavedValue, Box<Refused>> {
        let file = self.value_file(name);
        let saved = match file.version() {
            Some(version) if version <= known => Some(SavedValue {
                version,
                content: Vec::new(),
            }),
            _ => file.read(),
        };
        saved.ok_or_else(|| self.refuse_value(name, Refusal::Damaged, "its file is damaged"))
    }

    /// Persists a value of the writer, under the same rules as [`Segment::save_slots`], or one of a tool under any epoch.
    pub(crate) fn save_value(
        &self,
        context: &RequestContext,
        name: ValueKey,
        saved: &SavedValue,
    ) -> Result<(), Box<Refused>> {
        // The archive and the peers take it from here.
        self.clock().note_activity();
        let _control = self.control.lock();
        if !name.needs_epoch() {
            self.check_context(context)?;
            self.with_machine(|machine| machine.check_undamaged(self.now()))?;
        } else {
            self.check_current(context)?;
            self.with_machine(|machine| machine.check_membership(context, self.now()))?;
        }
        self.value_file(name).persist(saved).map_err(|error| {
            let reason = match is_no_space(&error) {
                true => Refusal::NoSpace,
                false => Refusal::Damaged,
            };
            self.refuse_value(name, reason, &error.to_string())
        })
    }

    fn refuse_value(&self, name: ValueKey, reason: Refusal, problem: &str) -> Box<Refused> {
        let message = format!(
            "node {} cannot keep the {}: {problem}",
            self.settings.node,
            name.as_str()
        );
        self.with_machine(|machine| machine.refuse(reason, self.now(), message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    fn saved(number: u64) -> SavedValue {
        SavedValue {
            version: ValueVersion { epoch: 1, number },
            content: vec![1, 2],
        }
    }

    #[test]
    fn a_late_save_replaces_only_a_damaged_file() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ValueFile::open(Arc::new(RealDisk), dir.path(), ValueName::Configuration);
        open().persist(&saved(5)).unwrap();
        open().persist(&saved(4)).unwrap();
        assert_eq!(open().read(), Some(saved(5)));
        std::fs::write(dir.path().join("configuration"), &encode(&saved(5))[..28]).unwrap();
        assert_eq!(open().version(), None);
        open().persist(&saved(4)).unwrap();
        assert_eq!(open().read(), Some(saved(4)));
    }
}
