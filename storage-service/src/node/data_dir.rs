//! The files and directories of a node. These functions block.
//!
//! ```text
//! LOCK                          allows only one process
//! node.json                     the node's name, and whether it is draining
//! segments/<uuid>/              a segment, complete in itself: volume.json, segment.meta, slots, log/, derived/
//! segments/<uuid>.tmp/          being filled or removed; never a segment, and removed at the start
//! retired/<uuid>/               a former member, until it is freed
//! restoring/<volume>/           a segment that is being restored; it outlasts a restart
//! deleted/<volume>              a deleted volume whose archive is to expire
//! ```
//! A segment appears and disappears by one rename.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorum::segment::SegmentMeta;
use serde::{Deserialize, Serialize};
use types::{NodeName, SegmentId, VolumeId, VolumeName};

use super::newer_format;
use crate::disk::{Disk, Room};
use crate::segment::{ClosedSegment, META_FILE_NAME, MetaFileError, Segment};

pub(super) const NODE_FILE: &str = "node.json";
pub(super) const LABEL_FILE: &str = "volume.json";
const SEGMENTS: &str = "segments";
const RETIRED: &str = "retired";
const RESTORING: &str = "restoring";
const TEMPORARY: &str = "tmp";
/// Names that are allowed in a directory that is not a node's yet.
const HARMLESS_NAMES: [&str; 6] = [
    "LOCK",
    "lost+found",
    "node.json.new",
    SEGMENTS,
    RETIRED,
    RESTORING,
];
/// The parts of a segment besides its metadata, which earlier versions kept in the data directory itself.
const OLD_PARTS: [&str; 5] = ["log", "derived", "slots", "reserve", "segment.meta.new"];

/// The directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("{path}: {source}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{0} is in use by another process")]
    InUse(PathBuf),
    #[error("{path} is not a node's data directory: it has no {NODE_FILE}, but it has {name}")]
    NotADataDirectory { path: PathBuf, name: String },
    #[error(transparent)]
    Meta(#[from] MetaFileError),
}

/// The reason why a segment cannot be opened, as a message for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum OpenError {
    Damaged(String),
    /// A later release has written some of its files.
    TooNew(String),
}

pub(super) fn io_error(path: &Path) -> impl Fn(io::Error) -> DataDirError {
    move |source| DataDirError::Io {
        path: path.to_owned(),
        source,
    }
}

/// The volume that a segment was created for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeLabel {
    pub volume: VolumeId,
    pub name: Option<VolumeName>,
}

#[derive(Serialize, Deserialize)]
struct NodeFile {
    name: NodeName,
    is_draining: bool,
}

/// The lock on a data directory, held as long as the process uses the directory. It ends with the process.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
}

impl DataDirLock {
    /// Creates the directory if it does not exist, and locks it.
    ///
    /// # Errors
    /// Another process has locked the directory, or it cannot be created.
    pub fn take(dir: &Path) -> Result<DataDirLock, DataDirError> {
        let path = dir.join("LOCK");
        fs::create_dir_all(dir).map_err(io_error(dir))?;
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(io_error(&path))?;
        match file.try_lock() {
            Ok(()) => Ok(DataDirLock { _file: file }),
            Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(dir.to_owned())),
            Err(TryLockError::Error(source)) => Err(io_error(&path)(source)),
        }
    }
}

/// A data directory that this process has locked.
pub(super) struct DataDir {
    pub disk: Arc<dyn Disk>,
    pub root: PathBuf,
    pub node: NodeName,
}

impl DataDir {
    /// Formats an empty directory, or cleans up a used one. Returns whether the node is draining.
    pub fn prepare(&self) -> Result<bool, DataDirError> {
        let failed = io_error(&self.root);
        let names = self.disk.list(&self.root).map_err(&failed)?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        if has(META_FILE_NAME) {
            let old = ClosedSegment::read(&self.disk, &self.root, &self.node)?;
            // From here on, an earlier program refuses the directory. It would create the parts that have moved again.
            Segment::format(&*self.disk, &self.root, &old.meta).map_err(&failed)?;
            self.take_over(&old.meta).map_err(&failed)?;
        } else if !has(NODE_FILE)
            && let Some(name) = names.iter().find(|name| !HARMLESS_NAMES.contains(&name.as_str()))
        {
            return Err(DataDirError::NotADataDirectory {
                path: self.root.clone(),
                name: name.clone(),
            });
        }
        for name in [SEGMENTS, RETIRED] {
            self.disk.create_dir_all(&self.root.join(name)).map_err(&failed)?;
        }
        let is_draining = self.claim()?;
        self.remove_temporaries().map_err(&failed)?;
        Ok(is_draining)
    }

    /// Moves the only segment of an earlier version into its own directory. The metadata moves last, so that the next start
    /// continues after a crash.
    fn take_over(&self, meta: &SegmentMeta) -> io::Result<()> {
        let target = self.segment(meta.segment);
        self.save_node_file(false)?;
        self.disk.create_dir_all(&target)?;
        if let Some(volume) = meta.assignment.as_ref().map(|assignment| assignment.volume) {
            self.save_label(&target, &VolumeLabel { volume, name: None })?;
        }
        for name in OLD_PARTS.into_iter().chain([META_FILE_NAME]) {
            if self.root.join(name).try_exists()? {
                self.rename(&self.root.join(name), &target.join(name))?;
            }
        }
        tracing::info!(node = %self.node, "moved the segment of an earlier version to {}", target.display());
        Ok(())
    }

    /// Checks that the directory is this node's. If the node's file is missing or damaged, the segments' metadata decides.
    /// Returns whether the node is draining.
    fn claim(&self) -> Result<bool, DataDirError> {
        match self.read_json::<NodeFile>(&self.root.join(NODE_FILE)) {
            Some(file) if file.name == self.node => Ok(file.is_draining),
            Some(file) => Err(DataDirError::Meta(MetaFileError::OtherNode {
                path: self.root.clone(),
                found: file.name,
                wanted: self.node.clone(),
            })),
            None => {
                for segment in self.segments().map_err(io_error(&self.root))? {
                    if let Err(error @ MetaFileError::OtherNode { .. }) =
                        ClosedSegment::read(&self.disk, &self.segment(segment), &self.node)
                    {
                        return Err(error.into());
                    }
                }
                self.save_node_file(false).map_err(io_error(&self.root))?;
                Ok(false)
            }
        }
    }

    fn remove_temporaries(&self) -> io::Result<()> {
        let dir = self.root.join(SEGMENTS);
        // The last process may have ended between a rename and its sync.
        self.disk.sync_dir(&dir)?;
        for path in self.disk.list(&dir)?.into_iter().map(|name| dir.join(name)) {
            if path.extension().is_some_and(|extension| extension == TEMPORARY) {
                self.free(&path);
            }
        }
        Ok(())
    }

    pub fn save_node_file(&self, is_draining: bool) -> io::Result<()> {
        let file = NodeFile {
            name: self.node.clone(),
            is_draining,
        };
        self.disk
            .replace(&self.root.join(NODE_FILE), &serde_json::to_vec_pretty(&file)?)
    }

    pub fn save_label(&self, dir: &Path, label: &VolumeLabel) -> io::Result<()> {
        self.disk
            .replace(&dir.join(LABEL_FILE), &serde_json::to_vec_pretty(label)?)
    }

    /// Returns `None` if the label is missing or damaged.
    pub fn label(&self, segment: SegmentId) -> Option<VolumeLabel> {
        self.read_json(&self.segment(segment).join(LABEL_FILE))
    }

    pub fn read_json<T: serde::de::DeserializeOwned>(&self, path: &Path) -> Option<T> {
        serde_json::from_slice(&self.disk.read(path).ok()??).ok()
    }

    /// Reads a segment's directory without opening it.
    pub fn inspect(&self, segment: SegmentId) -> Result<ClosedSegment, OpenError> {
        let dir = self.segment(segment);
        if let Some(why) = newer_format::find(&dir) {
            return Err(OpenError::TooNew(why));
        }
        let closed = ClosedSegment::read(&self.disk, &dir, &self.node).map_err(|error| match error {
            MetaFileError::TooNew { .. } => OpenError::TooNew(error.to_string()),
            _ => OpenError::Damaged(error.to_string()),
        })?;
        if closed.meta.segment != segment {
            let why = format!("{} holds segment {}", dir.display(), closed.meta.segment);
            return Err(OpenError::Damaged(why));
        }
        Ok(closed)
    }

    pub fn segment(&self, segment: SegmentId) -> PathBuf {
        self.root.join(SEGMENTS).join(segment.to_string())
    }

    pub fn temporary(&self, segment: SegmentId) -> PathBuf {
        self.segment(segment).with_extension(TEMPORARY)
    }

    pub fn retired(&self, segment: SegmentId) -> PathBuf {
        self.root.join(RETIRED).join(segment.to_string())
    }

    pub fn restoring(&self, volume: VolumeId) -> PathBuf {
        self.root.join(RESTORING).join(volume.to_string())
    }

    /// Returns the volumes whose restore has not been completed, as far as they can be listed.
    pub fn restores(&self) -> Vec<VolumeId> {
        self.list(RESTORING)
            .into_iter()
            .flatten()
            .map(|name| VolumeId(name.0))
            .collect()
    }

    pub fn segments(&self) -> io::Result<Vec<SegmentId>> {
        self.list(SEGMENTS)
    }

    pub fn retired_segments(&self) -> io::Result<Vec<SegmentId>> {
        self.list(RETIRED)
    }

    fn list(&self, name: &str) -> io::Result<Vec<SegmentId>> {
        let names = self.disk.list(&self.root.join(name))?;
        Ok(names
            .iter()
            .filter_map(|name| name.parse().ok().map(SegmentId))
            .collect())
    }

    /// Renames durably.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        [to, from]
            .into_iter()
            .filter_map(Path::parent)
            .try_for_each(|dir| self.disk.sync_dir(dir))
    }

    /// Removes a temporary or retired directory. After a failure, the next process tries again.
    pub fn free(&self, dir: &Path) {
        if let Err(error) = fs::remove_dir_all(dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(node = %self.node, "could not remove {}: {error}", dir.display());
        }
    }

    pub fn room(&self) -> Option<Room> {
        self.disk.room(&self.root)
    }
}
