//! Copies a WAL segment file from the nodes, for a server's `restore_command`.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{ClientConfig, observe_log_end, observe_volume, read_wal};
use pgdata::Layout;

/// Writes the file of this name to `path`. Returns whether the volume has it.
pub async fn fetch(mut config: ClientConfig, name: &str, path: &Path, warn: &dyn Fn(&str)) -> Result<bool> {
    // Each node is asked once: a server that has the file itself uses that only after this has failed.
    config.transport.timeouts.quorum = Duration::ZERO;
    let mut attachment = observe_volume(&config).await?;
    let layout = Layout::new(Path::new(""), &attachment.facts);
    let start = layout.wal_segment_start(name);
    if start.is_some_and(|start| attachment.vdl.bytes_since(start) < layout.wal_segment_bytes()) {
        match observe_log_end(&config, attachment.clone()).await {
            Ok(end) => {
                if let Some(warning) = end.warning() {
                    warn(&warning);
                }
                attachment = end.volume;
            }
            Err(error) => warn(&error.to_string()),
        }
    }
    let Some(start) = start.filter(|start| *start < attachment.vdl) else {
        warn(&format!("the volume does not have the file {name}"));
        return Ok(false);
    };
    let end = attachment.vdl.min(start + layout.wal_segment_bytes());
    let mut wal = read_wal(&attachment, start, end, &config.transport)?;
    let write = async {
        let mut file = File::create(path)?;
        while let Some(chunk) = wal.next().await? {
            file.write_all(&chunk.wal)?;
        }
        // A server accepts only complete files.
        file.set_len(layout.wal_segment_bytes())?;
        anyhow::Ok(())
    };
    let written = write.await;
    if written.is_err() {
        remove_partial(path);
    }
    written.with_context(|| format!("could not copy {name} to {}", path.display()))?;
    Ok(true)
}

pub fn remove_partial(path: &Path) {
    if path.symlink_metadata().is_ok_and(|file| file.is_file()) {
        // The first error is the one to report.
        drop(fs::remove_file(path));
    }
}
