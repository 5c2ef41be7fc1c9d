//! An export that follows the volume: a standby that stock PostgreSQL runs.
//!
//! Its files are as of one LSN, like those of a server that has crashed there, and it replays the log from the last
//! checkpoint before that. It accepts queries when it has reached the LSN (`minRecoveryPoint`).
//!
//! ```text
//!  redo ────── checkpoint ────── LSN of the files ─────────▶
//!  └─ copied before the pages ──┘└─ copied beside them ─┘└─ restore_command
//! ```

use std::time::{Duration, Instant};

use client::{Attachment, ClientConfig, Timeouts, Transport, observe_volume, read_wal, redo_point};
use pgdata::{Built, Failure, Layout};
use types::Lsn;
use wal::{ControlFile, Record, Rmgr, WalError, WalLayout, WalSplitter};

use super::ExportError;

/// How often to copy what has been added to the log.
const FOLLOW_EVERY: Duration = Duration::from_secs(2);
/// How long copying may fail before the export does. The nodes keep log for some time, so a restart of a few of them does
/// no harm.
const FOLLOW_PATIENCE: Duration = Duration::from_secs(60);
/// How long to ask the nodes for log that they may have removed.
const LOG_PATIENCE: Duration = Duration::from_secs(10);

/// Copies the log, and its continuation while `copying` copies the pages as of the attachment's VDL. `built` is
/// the directory as of that LSN. Returns the standby's `pg_control`, and the output of `copying`.
///
/// # Errors
/// The nodes no longer keep the log since the last checkpoint, a tablespace was created since then, or `copying` fails.
pub async fn copy<T>(
    layout: &Layout,
    attachment: &Attachment,
    built: &Built,
    config: &ClientConfig,
    copying: impl Future<Output = Result<T, ExportError>>,
) -> Result<(ControlFile, T), ExportError> {
    let control = copy_log(layout, attachment, &built.control_file, &config.transport).await?;
    built.leave_to_replay(control.checkpoint().redo)?;
    let mut end = attachment.vdl;
    let copied = tokio::select! {
        copied = copying => copied?,
        failure = follow_log(layout, config, &mut end) => return Err(failure),
    };
    copy_new_log(layout, config, &mut end).await?;
    Ok((control, copied))
}

/// Copies the log that the standby has to replay before it accepts queries, and returns its `pg_control`.
async fn copy_log(
    layout: &Layout,
    attachment: &Attachment,
    control_file: &[u8],
    transport: &Transport,
) -> Result<ControlFile, ExportError> {
    let mut control = ControlFile::parse(control_file)
        .map_err(|error| Failure::new(format!("the volume's pg_control cannot be used: {error}")))?;
    let transport = Transport {
        timeouts: Timeouts {
            quorum: LOG_PATIENCE,
            ..transport.timeouts
        },
        ..transport.clone()
    };
    let end = attachment.vdl;
    let redo = redo_point(attachment, control.last_checkpoint(), &transport)
        .await
        .map_err(ExportError::NoCheckpoint)?;
    let (_, segment_start) = layout.wal_file(redo);
    let mut wal = read_wal(attachment, segment_start, end, &transport)?;
    let mut records = splitter(attachment, redo);
    while let Some(chunk) = wal.next().await.map_err(ExportError::NoCheckpoint)? {
        pgdata::write_wal(layout, chunk.lsn, &chunk.wal)?;
        let before_redo = records.fed_up_to().bytes_since(chunk.lsn) as usize;
        if before_redo < chunk.wal.len() {
            records.feed(chunk.wal.slice(before_redo..));
        }
        while let Some(record) = records.next_record().map_err(unreadable)? {
            check_replayable(&Record::decode(&record, attachment.facts.pg_major).map_err(unreadable)?)?;
        }
    }
    control.set_standby(redo..end);
    Ok(control)
}

/// Returns a splitter for the log from the record at `start` on.
fn splitter(attachment: &Attachment, start: Lsn) -> WalSplitter {
    let end_before = WalLayout::new(&attachment.facts).end_of_records_below(start);
    WalSplitter::new(attachment.facts, end_before)
}

fn unreadable(error: WalError) -> ExportError {
    Failure::new(format!("the volume's log cannot be read: {error}")).into()
}

/// Refuses the creation of a tablespace. Its replay would link the tablespace to its original location, and not to the
/// files of the export (`create_tablespace_directories`, tablespace.c, 15.18).
fn check_replayable(record: &Record<'_>) -> Result<(), ExportError> {
    if record.rmgr == Rmgr::Tablespace && record.kind_name() == "CREATE" {
        return Err(ExportError::NewTablespace);
    }
    Ok(())
}

/// Copies the log as it grows, until that fails for [`FOLLOW_PATIENCE`]. `end` is the end of what has been copied.
async fn follow_log(layout: &Layout, config: &ClientConfig, end: &mut Lsn) -> ExportError {
    let mut copied = Instant::now();
    loop {
        tokio::time::sleep(FOLLOW_EVERY).await;
        match copy_new_log(layout, config, end).await {
            Ok(()) => copied = Instant::now(),
            Err(failure) if copied.elapsed() >= FOLLOW_PATIENCE => return failure,
            Err(_) => {}
        }
    }
}

/// Copies the log from `end` to its durable end, and advances `end`.
async fn copy_new_log(layout: &Layout, config: &ClientConfig, end: &mut Lsn) -> Result<(), ExportError> {
    let attachment = observe_volume(config).await?;
    let mut wal = read_wal(&attachment, *end, attachment.vdl, &config.transport)?;
    while let Some(chunk) = wal.next().await? {
        pgdata::write_wal(layout, chunk.lsn, &chunk.wal)?;
        *end = chunk.lsn + chunk.wal.len() as u64;
    }
    Ok(())
}
