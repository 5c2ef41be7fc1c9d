//! The check of whether a directory may be imported: it must be a cluster of this version that was stopped cleanly.

use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use quorum::slots::lowest_restart_lsn;
use types::{ClusterFacts, ContentItem, Lsn};
use wal::{ClusterState, ControlFile, WalSplitter};

use super::for_each_wal_piece;
use crate::failure::{Failure, Result};
use crate::layout::Layout;
use crate::slots::{for_each_mapping, read_slots};

/// A cleanly stopped cluster, ready to be imported.
#[derive(Clone, Debug)]
pub struct StoppedCluster {
    /// The end of the shutdown checkpoint's record, which is the LSN of the base.
    pub end: Lsn,
    /// The start of the WAL to import: that of its last segment, or of an earlier one that a replication slot needs.
    pub wal_start: Lsn,
    pub control_file: Bytes,
}

/// Checks a directory and finds the end of its WAL.
pub fn stopped_cluster(
    layout: &Layout,
    control: &ControlFile,
    control_bytes: &[u8],
) -> Result<StoppedCluster> {
    check_state(layout, control)?;
    let facts = control.facts();
    let end = shutdown_checkpoint_end(layout, facts, control.last_checkpoint())?;
    // If the record ends exactly where its segment ends, nothing of the next segment has to be sent.
    let last_byte = Lsn(end.0 - 1);
    let (_, mut wal_start) = layout.wal_file(last_byte);
    let slots = read_slots(&layout.join(""))?;
    let wanted = lowest_restart_lsn(&slots).unwrap_or(wal_start);
    while wanted < wal_start {
        let (path, start) = layout.wal_file(Lsn(wal_start.0 - 1));
        if !path.exists() {
            break;
        }
        wal_start = start;
    }
    // Each attach reads this WAL, and then it is too late to refuse it.
    for_each_mapping(layout, facts, &slots, wal_start..end, |_| Ok(())).map_err(|failure| {
        failure.hint("Start the cluster without pg_quorum, and let its logical slots catch up or drop them.")
    })?;
    Ok(StoppedCluster {
        end,
        wal_start,
        control_file: Bytes::copy_from_slice(control_bytes),
    })
}

impl StoppedCluster {
    /// Visits the items that the walk over the directory leaves out.
    pub fn for_each_item(
        &self,
        layout: &Layout,
        mut visit: impl FnMut(ContentItem) -> Result<()>,
    ) -> Result<()> {
        for_each_wal_piece(layout, self.wal_start..self.end, |lsn, wal| {
            visit(ContentItem::WalPrefix { lsn, wal })
        })?;
        visit(ContentItem::ControlFile(self.control_file.clone()))
    }
}

fn check_state(layout: &Layout, control: &ControlFile) -> Result<()> {
    if control.state() != ClusterState::ShutDown {
        return Err(Failure::new("this cluster was not shut down cleanly and cannot be imported")
            .detail(format!("Its state is \"{}\".", state_name(control.state())))
            .hint(
                "Start it once without pg_quorum in shared_preload_libraries, stop it with `pg_ctl stop -m fast`, then start it with pg_quorum again.",
            ));
    }
    for file in [
        "global/pg_filenode.map",
        "base/1/PG_VERSION",
        "base/1/pg_filenode.map",
    ] {
        if !layout.join(file).exists() {
            return Err(Failure::new("this directory does not hold a complete cluster and cannot be imported")
                .detail(format!("\"{file}\" is missing."))
                .hint("To fill an empty volume, use a cluster made by initdb, or an existing one that was stopped cleanly."));
        }
    }
    if layout.join("backup_label").exists() {
        return Err(Failure::new("this directory is a base backup that was never started, and cannot be imported")
            .hint("Start it once without pg_quorum in shared_preload_libraries, stop it cleanly, then start it with pg_quorum."));
    }
    Ok(())
}

/// Returns the state's name as `pg_controldata` prints it.
fn state_name(state: ClusterState) -> &'static str {
    match state {
        ClusterState::Startup => "starting up",
        ClusterState::ShutDown => "shut down",
        ClusterState::ShutDownInRecovery => "shut down in recovery",
        ClusterState::ShuttingDown => "shutting down",
        ClusterState::InCrashRecovery => "in crash recovery",
        ClusterState::InArchiveRecovery => "in archive recovery",
        ClusterState::InProduction => "in production",
    }
}

/// Returns the end of the checkpoint record to which `pg_control` points.
fn shutdown_checkpoint_end(layout: &Layout, facts: ClusterFacts, start: Lsn) -> Result<Lsn> {
    let damaged = |problem: String| {
        Failure::new(format!(
            "the shutdown checkpoint at {start} cannot be read: {problem}"
        ))
        .hint("Without its last WAL segment the cluster cannot be imported.")
    };
    let mut splitter = WalSplitter::new(facts, start);
    loop {
        if let Some(record) = splitter
            .next_record()
            .map_err(|error| damaged(error.to_string()))?
        {
            if record.start != start {
                return Err(damaged("no record starts there".to_owned()));
            }
            return Ok(record.end);
        }
        let at = splitter.fed_up_to();
        if at.bytes_since(start) > 2 * layout.wal_segment_bytes() {
            return Err(damaged("it has no end".to_owned()));
        }
        let (path, segment_start) = layout.wal_file(at);
        let rest_of_page = 8192 - at.0 % 8192;
        let mut bytes = vec![0; usize::try_from(rest_of_page).unwrap_or(8192)];
        File::open(&path)
            .and_then(|file| file.read_exact_at(&mut bytes, at.bytes_since(segment_start)))
            .map_err(|error| damaged(format!("\"{}\": {error}", path.display())))?;
        splitter.feed(bytes.into());
    }
}
