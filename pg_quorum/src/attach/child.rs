//! The work of the forked child, from the first message to the nodes to the last file.

use std::fs::File;

use client::{Attachment, Taken};
use pgdata::{
    self, ComputeIdentity, DirectoryContents, Failure, ImportNote, Keep, Layout, LegacyDirectory,
    PgdataError, Result,
};
use types::{Base, VolumeId};

use super::control_file::{LocalControl, check_architecture, check_version, read_control_file};
use super::import::import_cluster;
use super::legacy::{self, LastWriter};
use super::open_replica::open_replica;
use super::open_volume::{LastRun, open_volume};
use super::report::{Report, Reporter};
use super::stages::Stages;
use super::take::{LocalCluster, take};
use super::{AttachSettings, last_lease, replica_pages, room, slots, warm};

/// The child's main function. Returns its exit code.
pub fn run(settings: &AttachSettings, pipe: File) -> i32 {
    let reporter = Reporter::new(pipe);
    let outcome = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| Failure::new(format!("could not start a runtime: {error}")))
        .and_then(|runtime| runtime.block_on(attach(settings, &reporter)));
    match outcome {
        Ok(()) => 0,
        Err(failure) => {
            reporter.send(&Report::Failed(failure));
            1
        }
    }
}

async fn attach(settings: &AttachSettings, reporter: &Reporter) -> Result<()> {
    let stages = Stages::begin();
    refuse_other_starts(settings)?;
    let local_control = read_control_file(settings)?;
    check_version(settings, &local_control.parsed)?;
    if settings.is_replica {
        // A replica keeps no pages, whether or not this start succeeds.
        warm::forget_whole();
        check_architecture(&local_control.parsed, true)?;
        if let Some(volume) = cached_volume(settings) {
            let layout = Layout::new(&settings.pgdata, &local_control.parsed.facts());
            LegacyDirectory::detect(&layout).map_or(Ok(()), LegacyDirectory::finish)?;
            // The writer may use the files that these links lead to.
            pgdata::unlink_tablespaces(&layout)?;
            room::make(&layout, volume, false, reporter);
        }
        return open_replica(settings, &local_control.parsed, stages, reporter).await;
    }
    open_as_writer(settings, &local_control, stages, reporter).await
}

async fn open_as_writer(
    settings: &AttachSettings,
    local_control: &LocalControl,
    mut stages: Stages,
    reporter: &Reporter,
) -> Result<()> {
    let mut cluster = look_at_cluster(settings, local_control)?;
    check_architecture(
        &local_control.parsed,
        cluster.contents == DirectoryContents::Cache,
    )?;
    let layout = Layout::new(&settings.pgdata, &local_control.parsed.facts());
    let last_lease = last_lease::keep(settings, reporter);
    let mut whole_since = warm::whole_since(&layout, local_control.parsed.state(), reporter);
    stages.end("writing out");
    let replica = replica_pages::take();
    let legacy = LegacyDirectory::detect(&layout);
    let keeps_files = whole_since.is_some()
        || legacy.is_some()
        || replica.as_ref().is_some_and(|replica| replica.are_files_whole);
    if cluster.contents == DirectoryContents::Cache
        && let Some(volume) = cached_volume(settings)
    {
        room::make(&layout, volume, keeps_files, reporter);
    }
    let held = take(settings, &cluster, reporter).await?;
    drop(last_lease);
    stages.end("taking it");
    let ready = match held.taken {
        Taken::Ready(ready) => *ready,
        Taken::Empty(empty) => {
            let contents = cluster.contents;
            let (ready, base) =
                import_cluster(settings, &held.config, *empty, contents, local_control, reporter).await?;
            stages.end("import");
            cluster.begun_import = Some(base);
            ready
        }
    };
    let mut keep = what_to_keep(&ready.attachment, &held.identity, cluster.begun_import);
    if ready.cut_segments > 0 {
        reporter.log(format!(
            "{} bytes of WAL that were never durable were cut from {} segments",
            ready.cut_bytes, ready.cut_segments
        ));
    }
    if keep == Keep::ImportedFiles {
        slots::import(&settings.pgdata, &ready.attachment, &held.config.transport).await?;
    }
    let last_held = held.identity.last_held_epoch;
    match legacy {
        Some(legacy) if keep == Keep::Statistics => {
            let state = local_control.parsed.state();
            let last = LastWriter {
                epoch: last_held,
                state,
            };
            legacy::migrate(
                legacy,
                &layout,
                last,
                &ready.attachment,
                &held.config.transport,
                reporter,
            )
            .await?;
            whole_since = warm::whole_since(&layout, state, reporter);
        }
        Some(legacy) => legacy.finish()?,
        None => {}
    }
    record_ownership(settings, held.identity, &ready.attachment)?;
    if keep == Keep::Statistics && whole_since == Some(last_held) {
        // Until something is changed, the local files are whole in this epoch as well.
        let layout = Layout::new(&settings.pgdata, &ready.attachment.facts);
        warm::note_whole(&layout, ready.attachment.epoch.number, reporter);
        keep = Keep::Pages;
    }
    let replica = replica.filter(|replica| replica.is_continued_by(&ready.attachment));
    if let Some(replica) = &replica {
        keep = if replica.are_files_whole {
            Keep::Pages
        } else {
            Keep::Nothing
        };
    }
    let last_run = LastRun {
        keep,
        control: &local_control.parsed,
        replica,
    };
    let built = open_volume(
        settings,
        ready.attachment,
        &last_run,
        &held.config.transport,
        &mut stages,
        reporter,
    )
    .await?;
    reporter.log(format!("{built} in {stages}"));
    Ok(())
}

/// Returns the volume that the directory has been attached to.
fn cached_volume(settings: &AttachSettings) -> Option<VolumeId> {
    ComputeIdentity::load(&settings.pgdata).ok()??.volume
}

/// Refuses kinds of start that this version cannot attach.
fn refuse_other_starts(settings: &AttachSettings) -> Result<()> {
    let pgdata = &settings.pgdata;
    if pgdata.join("recovery.signal").exists() {
        return Err(Failure::new(
            "\"recovery.signal\" requests a recovery, which this directory does not support",
        )
        .detail("A pg_quorum compute opens its volume as it is; there is no WAL to recover from.")
        .hint("Remove recovery.signal and start again."));
    }
    let contents = DirectoryContents::of(pgdata).map_err(|error| Failure::new(error.to_string()))?;
    if settings.is_replica && contents != DirectoryContents::Cache {
        return Err(Failure::new(
            "\"standby.signal\" requests a replica, but this directory holds a cluster of its own",
        )
        .hint("To import the cluster into a volume, remove standby.signal and start again. To create a replica of a volume: quorumctl replica create"));
    }
    Ok(())
}

fn look_at_cluster(settings: &AttachSettings, control: &LocalControl) -> Result<LocalCluster> {
    let failed = |error: PgdataError| Failure::new(error.to_string());
    let note = ImportNote::load(&settings.pgdata).map_err(failed)?;
    Ok(LocalCluster {
        system_identifier: control.parsed.facts().system_identifier,
        last_checkpoint: control.parsed.last_checkpoint(),
        contents: DirectoryContents::of(&settings.pgdata).map_err(failed)?,
        begun_import: note
            .filter(|note| note.describes(&control.parsed))
            .map(|note| note.base),
    })
}

/// Returns which local files to keep. The cluster that the volume was made from keeps all of its files if nothing has
/// been written to the volume since. Otherwise statistics are kept where a stock server would keep them,
/// provided that no other compute has held the volume since.
fn what_to_keep(attachment: &Attachment, identity: &ComputeIdentity, import: Option<Base>) -> Keep {
    if import == Some(attachment.base) && attachment.start_lsn() == attachment.base.lsn {
        return Keep::ImportedFiles;
    }
    // Several volumes may hold states of one cluster, and their epochs have nothing to do with each other.
    if identity.volume == Some(attachment.volume) && attachment.continues(identity.last_held_epoch) {
        Keep::Statistics
    } else {
        Keep::Nothing
    }
}

/// Records that this directory holds the epoch, before anything in the directory is changed. The tripwire comes first,
/// because the directory is a cache from then on. The note of an import is removed last, when everything else says so.
fn record_ownership(
    settings: &AttachSettings,
    mut identity: ComputeIdentity,
    attachment: &Attachment,
) -> Result<()> {
    identity.volume = Some(attachment.volume);
    identity.last_held_epoch = attachment.epoch.number;
    identity.unfinished_attaches.clear();
    let pgdata = &settings.pgdata;
    pgdata::place_tripwire(pgdata, attachment.volume)
        .and_then(|()| identity.save(pgdata))
        .and_then(|()| pgdata::save_attachment(pgdata, attachment))
        .and_then(|()| pgdata::clear_force(pgdata))
        .and_then(|()| pgdata::become_writer(pgdata))
        .and_then(|()| ImportNote::clear(pgdata))
        .map_err(|error| Failure::new(error.to_string()))
}
