//! Converts a stopped node's directory to the formats of release 0.2.0.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context, Result, bail, ensure};

use super::backtrack::Backtrack;
use super::data_dir::{DataDir, NODE_FILE, OpenError};
use super::{DataDirLock, NodeConfig};
use crate::derived::{self, remove_directory};
use crate::disk::RealDisk;
use crate::segment::downgrade_meta;

/// Converts all segments, and removes their snapshots for clones of earlier moments. A segment's metadata changes last, so an
/// earlier release refuses it until it is complete. Blocks.
///
/// # Errors
/// The node runs or has another account, a segment is damaged, or the disk fails. The call may be repeated.
#[doc(hidden)]
pub fn downgrade(config: &NodeConfig) -> Result<()> {
    let root = config.data.clone();
    ensure!(
        root.join(NODE_FILE).exists(),
        "{} is not a node's data directory",
        root.display()
    );
    let owner = fs::metadata(root.join(NODE_FILE))?.uid();
    ensure!(
        owner == rustix::process::geteuid().as_raw(),
        "{} belongs to the user with ID {owner}: run this as that user, or the node cannot open the converted files",
        root.display()
    );
    let _lock = DataDirLock::take(&root).context("stop the node first")?;
    let dir = DataDir {
        disk: Arc::new(RealDisk),
        root,
        node: config.name.clone(),
    };
    dir.prepare()?;
    for volume in dir.restores() {
        dir.free(&dir.restoring(volume));
    }
    let mut failures = 0;
    for segment in dir.segments()? {
        let convert = || {
            let meta = match dir.inspect(segment) {
                Ok(closed) => closed.meta,
                Err(OpenError::Damaged(why) | OpenError::TooNew(why)) => bail!(why),
            };
            let path = dir.segment(segment);
            remove_snapshots(&path)?;
            derived::downgrade(&path.join("derived"))?;
            Ok(downgrade_meta(&RealDisk, &path, &meta)?)
        };
        match convert() {
            Ok(()) => tracing::info!(node = %config.name, %segment, "converted a segment for release 0.2.0"),
            Err(error) => {
                tracing::error!(node = %config.name, %segment, "could not convert a segment: {error:#}");
                failures += 1;
            }
        }
    }
    ensure!(
        failures == 0,
        "{failures} segments are not converted: repeat the command, or replace them"
    );
    tracing::info!(node = %config.name, "the conversion is complete: release 0.2.0 can start");
    Ok(())
}

/// An interruption must not leave half of a snapshot under its name.
fn remove_snapshots(segment: &Path) -> io::Result<()> {
    let (snapshots, aside) = (
        segment.join(Backtrack::DIRECTORY),
        segment.join("downgraded-snapshots"),
    );
    remove_directory(&aside);
    if snapshots.exists() {
        fs::rename(snapshots, &aside)?;
        fs::remove_dir_all(aside)?;
    }
    Ok(())
}
