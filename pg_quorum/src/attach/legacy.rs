//! The migration of a data directory of release 78f68d1 (`pgdata::LegacyDirectory`).
//!
//! It keeps what only the directory has, in the cases in which a restart of that release does: replication slots, and after a clean
//! stop unlogged tables. The cache begins empty. Every step can be repeated, so the next start completes an interrupted one.

use client::{Attachment, Transport};
use pgdata::{BLOCKS_PER_FILE, Failure, Layout, LegacyDirectory, Result};
use types::{BLOCK_SIZE, ForkNumber};
use wal::ClusterState;

use super::report::Reporter;
use super::{slots, warm};
use crate::local::presence_file;
use crate::os::disk;

/// The directory's last server, which was also the last one to write to the volume.
pub struct LastWriter {
    pub epoch: u64,
    pub state: ClusterState,
}

/// Migrates the directory, after the volume has been taken and before anything else is changed.
pub async fn migrate(
    legacy: LegacyDirectory<'_>,
    layout: &Layout,
    last: LastWriter,
    attachment: &Attachment,
    transport: &Transport,
    reporter: &Reporter,
) -> Result<()> {
    reporter
        .log("migrating the data directory of an earlier release: its replication slots move to the volume");
    slots::import(&layout.join(""), attachment, transport).await?;
    legacy.mark_tablespaces(attachment.volume)?;
    if last.state != ClusterState::ShutDown || !legacy.is_whole_since(last.epoch) {
        return legacy.finish();
    }
    // With an empty table, logged pages come from the nodes, and those of unlogged relations from their files.
    presence_file::empty_table().map_err(|error| {
        Failure::new(format!(
            "could not empty the table of the local page cache: {error}"
        ))
    })?;
    warm::note_whole(layout, last.epoch, reporter);
    legacy.finish()?;
    free_logged_pages(layout)
}

/// Frees the disk space of the pages that the new presence table does not count.
fn free_logged_pages(layout: &Layout) -> Result<()> {
    const FILE_BYTES: u64 = BLOCKS_PER_FILE as u64 * BLOCK_SIZE as u64;
    pgdata::for_each_fork(layout, |fork, blocks| {
        if fork.fork == ForkNumber::Init {
            return Ok(());
        }
        (0..blocks.div_ceil(BLOCKS_PER_FILE)).try_for_each(|segment| {
            let path = layout.relation_file(fork, segment);
            disk::punch_file(&path, 0, FILE_BYTES).map_err(Failure::file("punch a hole in", &path))
        })
    })
}
