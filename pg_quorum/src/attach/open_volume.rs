//! Building PGDATA from the volume's image, and the first record of the epoch.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{
    AppendLimits, Appender, Attachment, ImageEvent, NoWalSource, StateError, Transport, WalBatch,
    compute_image,
};
use pgdata::{
    self, Builder, Built, Failure, Files, Keep, Layout, OldFiles, Opening, Result, TablespacePlace,
    UnloggedFiles,
};
use types::{BLOCK_SIZE, Lsn};
use wal::{ClusterState, ControlFile, RawRecord};

use super::control_file::write_control_file;
use super::replica_pages::ReplicaPages;
use super::report::Reporter;
use super::slots::{self, SlotsTask};
use super::stages::Stages;
use super::wal::rebuild;
use super::{AttachSettings, warm};
use crate::cache::{Crash, Kept};
use crate::configuration::{self, Role, statistics};
use crate::local::presence_file;

/// The state that the server's last run has left in the directory.
pub struct LastRun<'a> {
    pub keep: Keep,
    pub control: &'a ControlFile,
    /// Set if that run was a replica's, which now takes over.
    pub replica: Option<ReplicaPages>,
}

impl LastRun<'_> {
    /// Returns the position up to which the pages in the files have every change.
    fn complete_up_to(&self) -> Lsn {
        match &self.replica {
            Some(replica) => replica.replayed,
            None => self.control.checkpoint().redo,
        }
    }
}

/// Builds PGDATA at the epoch's start and appends the epoch-start record. Returns a summary for the log.
pub async fn open_volume(
    settings: &AttachSettings,
    mut attachment: Attachment,
    last_run: &LastRun<'_>,
    transport: &Transport,
    stages: &mut Stages,
    reporter: &Reporter,
) -> Result<String> {
    let start = attachment.start_lsn();
    // The appender's heartbeats hold the lease while the directory is built.
    let appender = Appender::start(
        attachment.clone(),
        start,
        Arc::new(NoWalSource),
        AppendLimits::DEFAULT,
        transport.clone(),
    )
    .map_err(|error| Failure::new(error.to_string()))?;
    let slots_task = SlotsTask::spawn(settings, attachment.clone(), transport.clone());
    let layout = Layout::new(&settings.pgdata, &attachment.facts);
    let place = TablespacePlace::AsRecorded(attachment.volume);
    let mut image = build_directory(&layout, &attachment, place, last_run, transport, stages).await?;
    check_limits(settings, &image.built)?;
    let Opening { mut control, record } = Opening::behind(
        &image.built.control_file,
        &attachment.facts,
        start,
        image.last_record_lsn,
    )?;
    append(&appender, start, &record, transport.timeouts.quorum).await?;
    attachment.vdl = record.end;
    stages.end("first record");
    let durable = slots_task.finish().await?;
    slots::check_settings(settings, &durable.slots)?;
    pgdata::write_slots(&settings.pgdata, &durable.slots)?;
    stages.end("slots");
    let wal_start = slots::wal_start(&layout, &durable, record.start, reporter)?;
    rebuild(&layout, &attachment, wal_start, record.end, transport).await?;
    pgdata::rebuild_mappings(&layout, attachment.facts, &durable.slots, wal_start..record.end)?;
    stages.end("WAL");
    if let Some(replica) = &last_run.replica {
        let in_files = match image.left {
            Left::OfACrash(kept) => kept.pages,
            _ => 0,
        };
        let from_buffers = replica.keep_copies(&layout, &image.built, reporter);
        image.left = Left::OfAReplica {
            in_files,
            from_buffers,
        };
        stages.end("the replica's pages");
    }
    if image.built.reset_relations > 0 {
        reporter.log(format!(
            "{} unlogged relations begin empty",
            image.built.reset_relations
        ));
    }
    if matches!(image.left, Left::All | Left::UnloggedTables) {
        control.set_unlogged_lsn(last_run.control.unlogged_lsn());
    }
    pgdata::make_readable(&layout, &control)?;
    write_control_file(&layout, &control)?;
    warm::note_whole(&layout, attachment.epoch.number, reporter);
    pgdata::update_attachment(&settings.pgdata, &attachment)
        .map_err(|error| Failure::new(error.to_string()))?;
    appender.announce_vdl(Duration::from_secs(1)).await;
    stages.end("control file");
    let ((), restored) = tokio::join!(
        exchange_settings(Role::Writer, &attachment, transport, reporter),
        async {
            match ControlFile::parse(&image.built.control_file).map(|control| control.last_checkpoint()) {
                Ok(last) if last == image.last_record_lsn => {
                    statistics::restore(&settings.pgdata, last, &attachment, transport).await
                }
                _ => Ok(()),
            }
        }
    );
    if let Err(error) = restored {
        reporter.log(format!("the cumulative statistics begin empty: {error:#}"));
    }
    stages.end("settings");
    Ok(format!(
        "attached to volume {} at {start}, epoch {}: {} databases, {} relation forks, {} prepared transactions, {}",
        attachment.volume,
        attachment.epoch,
        image.built.databases,
        image.built.forks,
        image.built.prepared_transactions,
        image.left,
    ))
}

pub async fn exchange_settings(
    role: Role,
    attachment: &Attachment,
    transport: &Transport,
    reporter: &Reporter,
) {
    if let Err(error) = configuration::after_attach(role, attachment, transport).await {
        reporter.log(format!(
            "could not exchange settings with the volume yet: {error:#}"
        ));
    }
}

/// Checks that the server has enough slots for the volume's prepared transactions. PostgreSQL's own error would not say
/// how many are needed.
pub fn check_limits(settings: &AttachSettings, built: &Built) -> Result<()> {
    let (needed, limit) = (
        built.prepared_transactions as u64,
        settings.max_prepared_transactions,
    );
    if needed <= limit {
        return Ok(());
    }
    Err(Failure::new(format!(
        "max_prepared_transactions is {limit}, but the volume has prepared transactions: {needed}"
    ))
    .hint(format!("Set max_prepared_transactions to {needed} or more.")))
}

/// The local pages that an attach has kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    Nothing,
    OfACrash(Kept),
    OfAReplica { in_files: u64, from_buffers: u64 },
    UnloggedTables,
    All,
}

impl std::fmt::Display for Left {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Left::Nothing => f.write_str("no local pages"),
            Left::OfACrash(kept) => write!(
                f,
                "{} local pages are kept, {} are not",
                kept.pages, kept.void_pages
            ),
            Left::OfAReplica {
                in_files,
                from_buffers,
            } => write!(
                f,
                "{} of the replica's pages are kept ({from_buffers} from shared buffers)",
                in_files + from_buffers
            ),
            Left::UnloggedTables => f.write_str("no local pages, but unlogged tables are kept"),
            Left::All => f.write_str("local pages are kept"),
        }
    }
}

pub struct BuiltDirectory {
    pub built: Built,
    pub last_record_lsn: Lsn,
    pub left: Left,
}

/// Builds the directory as of the attachment's VDL.
pub async fn build_directory(
    layout: &Layout,
    attachment: &Attachment,
    place: TablespacePlace,
    last_run: &LastRun<'_>,
    transport: &Transport,
    stages: &mut Stages,
) -> Result<BuiltDirectory> {
    let failed = |error: StateError| {
        Failure::new("could not get the volume's state from the storage nodes")
            .detail(error.to_string())
            .until_nodes_answer()
    };
    let lsn = attachment.vdl;
    let mut image = compute_image(attachment, lsn, transport)
        .map_err(failed)?
        .without_old_slru_files();
    let mut begun: Option<(Builder<'_>, Lsn)> = None;
    let mut files = Files::None;
    while let Some(event) = image.next().await.map_err(failed)? {
        match (event, &mut begun) {
            (ImageEvent::Begin { last_record_lsn }, _) => {
                let was_stopped_here = last_run.replica.is_none()
                    && last_run.control.state() == ClusterState::ShutDown
                    && last_run.control.last_checkpoint() == last_record_lsn;
                let keep = match last_run.keep {
                    Keep::Pages if was_stopped_here => Keep::Everything,
                    Keep::Statistics if !was_stopped_here => Keep::Nothing,
                    Keep::Statistics if are_unlogged_synced(layout, last_record_lsn) => Keep::UnloggedTables,
                    other => other,
                };
                files = match keep {
                    Keep::Pages => Files::OfACrash,
                    Keep::UnloggedTables => Files::Unlogged,
                    keep if keep.keeps_files() => Files::All,
                    _ => Files::None,
                };
                stages.end("its state's begin");
                // A takeover that keeps its pages needs no room for them, and must not wait for a removal.
                let old_files = match (&last_run.replica, keep) {
                    (Some(_), Keep::Pages) => OldFiles::SetAside,
                    _ => what_becomes_of_old_files(layout)?,
                };
                begin_cache(layout, keep)?;
                pgdata::clear(layout, keep, old_files, attachment.volume)?;
                stages.end("clearing");
                let builder = Builder::new(layout, place.clone(), files);
                begun = Some((builder, last_record_lsn));
            }
            (ImageEvent::Items(items), Some((builder, _))) => {
                for item in items {
                    builder.accept(item)?;
                }
            }
            (ImageEvent::Items(_), None) => {}
        }
    }
    let (builder, last_record_lsn) = begun.ok_or_else(|| Failure::new("the volume's image is empty"))?;
    if files != Files::All {
        pgdata::slru_placeholders::set(layout, image.omitted_slru_files())?;
    }
    stages.end("its state");
    let built = builder.finish()?;
    stages.end("files");
    let left = match files {
        Files::Unlogged if built.reset_relations == 0 => Left::UnloggedTables,
        Files::None | Files::Unlogged => Left::Nothing,
        Files::OfACrash => Left::OfACrash(keep_pages(&built, last_run, lsn)?),
        Files::All => Left::All,
    };
    stages.end("cache");
    Ok(BuiltDirectory {
        built,
        last_record_lsn,
        left,
    })
}

fn are_unlogged_synced(layout: &Layout, checkpoint: Lsn) -> bool {
    UnloggedFiles::load(layout).is_some_and(|files| files.checkpoint == checkpoint)
}

/// Keeps the cached pages that a crash has left. The volume's log ends at `end`.
fn keep_pages(built: &Built, last_run: &LastRun<'_>, end: Lsn) -> Result<Kept> {
    let redo = last_run.complete_up_to();
    warm::keep_after_crash(built, Crash { redo, end })
}

/// Decides what to do with the files of the last run: if the disk has room for as many pages again, they are set aside
/// and removed while the server runs. Must be called before the presence table is emptied, because the table knows how
/// many pages they have.
fn what_becomes_of_old_files(layout: &Layout) -> Result<OldFiles> {
    let cached_bytes = presence_file::table().cached_pages() * BLOCK_SIZE as u64;
    Ok(match pgdata::available_bytes(&layout.join(""))? > cached_bytes {
        true => OldFiles::SetAside,
        false => OldFiles::Remove,
    })
}

/// Prepares the presence table for the new run, before the files are touched.
fn begin_cache(layout: &Layout, keep: Keep) -> Result<()> {
    if keep == Keep::Everything {
        let taken_over = presence_file::table().begin_anew();
        return taken_over.map_err(|full| Failure::new(full.to_string()));
    }
    warm::forget_whole();
    if keep == Keep::Pages {
        return Ok(()); // when it is known what the volume has
    }
    presence_file::empty_table().map_err(|error| {
        Failure::new(format!(
            "could not empty the table of the local page cache: {error}"
        ))
    })?;
    if keep == Keep::ImportedFiles {
        warm::mark_imported(layout)?;
    }
    Ok(())
}

async fn append(
    appender: &Appender,
    previous_end: Lsn,
    record: &RawRecord,
    patience: Duration,
) -> Result<()> {
    appender.append(WalBatch {
        previous_end,
        end: record.end,
        records: Bytes::clone(&record.bytes),
        gaps: Vec::new(),
    });
    match tokio::time::timeout(patience, appender.wait_durable(record.end)).await {
        Ok(Ok(())) => Ok(()),
        // The next attempt finds out from the nodes which compute has the volume.
        Ok(Err(fenced)) => Err(
            Failure::new("another compute has taken the volume in the meantime")
                .detail(fenced.to_string())
                .until_nodes_answer(),
        ),
        Err(_) => {
            let nodes = appender.stats();
            let nodes = nodes.iter().map(|segment| {
                format!(
                    "{} ({}): {} {}",
                    segment.member.node, segment.member.address, segment.state, segment.message
                )
            });
            Err(
                Failure::new("the first record of the new epoch could not be made durable")
                    .detail(nodes.collect::<Vec<_>>().join("\n"))
                    .until_nodes_answer(),
            )
        }
    }
}
