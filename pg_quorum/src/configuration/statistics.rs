//! Carries the cumulative statistics from a clean stop to the next writer, in whichever directory that starts. Autovacuum depends
//! on them.
//!
//! ```text
//! the start of the shutdown checkpoint (8 bytes, little-endian), pg_stat/pgstat.stat as an LZ4 block with its size
//! ```

use std::path::Path;

use anyhow::{Context, Result};
use client::{Attachment, Transport};
use quorum::values::{SavedValue, ValueName, ValueVersion};
use types::Lsn;
use wal::ControlFile;

use super::nodes;
use crate::pg::config;
use crate::shared;

/// `pgstat_write_statsfile` (pgstat.c, 15.20) renames the first of these to the second, after the shutdown checkpoint.
pub const WRITTEN_FILE: &str = "pg_stat/pgstat.tmp";
const FILE: &str = "pg_stat/pgstat.stat";

/// Saves [`WRITTEN_FILE`] in the volume. Called in the checkpointer.
pub fn save() {
    let state = shared::state();
    if !state.is_replica()
        && !state.fenced()
        && !state.give_up_commits()
        && let Err(error) = try_save()
    {
        pgrx::log!("pg_quorum: only this directory has the cumulative statistics: {error:#}");
    }
}

fn try_save() -> Result<()> {
    let pgdata = config::data_directory();
    let checkpoint = ControlFile::parse(&std::fs::read(pgdata.join("global/pg_control"))?)?.last_checkpoint();
    anyhow::ensure!(
        checkpoint < shared::state().vdl(),
        "the shutdown checkpoint is not durable"
    );
    let mut content = checkpoint.0.to_le_bytes().to_vec();
    content.extend(lz4_flex::compress_prepend_size(&std::fs::read(
        pgdata.join(WRITTEN_FILE),
    )?));
    let attachment = nodes::current_attachment()?;
    let version = nodes::next_version(&attachment);
    nodes::block_on(async move |transport| {
        let values = nodes::connect(&attachment, &transport)?;
        Ok(values
            .save(ValueName::Statistics, SavedValue { version, content })
            .await?)
    })?
}

/// Puts the volume's statistics into a directory that has none, if they are those of `checkpoint`, with which the log ends.
///
/// # Errors
/// The nodes or the disk fail. The server can start without statistics.
pub async fn restore(
    pgdata: &Path,
    checkpoint: Lsn,
    attachment: &Attachment,
    transport: &Transport,
) -> Result<()> {
    let path = pgdata.join(FILE);
    if path.exists() {
        return Ok(());
    }
    let values = nodes::connect(attachment, transport)?;
    let saved = values.load(ValueName::Statistics, ValueVersion::NONE).await?;
    if let Some(block) = saved.content.strip_prefix(&checkpoint.0.to_le_bytes()) {
        let statistics = lz4_flex::decompress_size_prepended(block).context("they are damaged")?;
        pgdata::write_atomically(&path, &statistics)?;
    }
    Ok(())
}
