//! The start of a read replica: PGDATA becomes that of a standby, as of the volume's durable end.
//!
//! The volume is not taken, so its writer goes on. The files are as of the position A at which the volume ends now, without
//! the pages of relations. PostgreSQL replays the log from the last checkpoint before A, where it learns which transactions
//! are running, accepts queries at A, and then follows the writer ([`crate::hooks`], module `redo`).

use std::time::{Duration, Instant};

use client::{
    Attachment, CallError, ClientConfig, ObserveError, PositionKeeper, Transport, observe_volume, redo_point,
};
use pgdata::{ComputeIdentity, Failure, Keep, Layout, PgdataError, Result, TablespacePlace};
use types::ComputeId;
use wal::ControlFile;

use super::control_file::write_control_file;
use super::open_volume::{LastRun, build_directory, check_limits, exchange_settings};
use super::report::Reporter;
use super::stages::Stages;
use super::take::{client_config, load_identity, other_major};
use super::wal::rebuild;
use super::{AttachSettings, warm};
use crate::configuration::Role;

/// How long to wait before asking the nodes again.
const PAUSE: Duration = Duration::from_millis(200);
/// How often to ask the nodes to keep the position. They keep it for ten seconds.
const KEEP_EVERY: Duration = Duration::from_secs(1);

/// Makes the directory ready for a standby.
pub async fn open_replica(
    settings: &AttachSettings,
    local_control: &ControlFile,
    mut stages: Stages,
    reporter: &Reporter,
) -> Result<()> {
    let identity = forget_ownership(settings)?;
    let config = client_config(settings, &identity, reporter)?;
    loop {
        let keeper = keep_end_readable(&config, identity.compute).await?;
        let attachment = keeper.attachment();
        check_cluster(attachment, local_control)?;
        stages.end("finding its end");
        pgdata::save_attachment(&settings.pgdata, attachment)
            .map_err(|error| Failure::new(error.to_string()))?;
        let built = tokio::select! {
            built = build(settings, attachment, local_control, &config.transport, &mut stages) => built?,
            () = keep_on(&keeper) => continue,
        };
        exchange_settings(Role::Replica, attachment, &config.transport, reporter).await;
        warm::note_replica(&Layout::new(&settings.pgdata, &attachment.facts), reporter);
        reporter.log(format!("{built} in {stages}"));
        return Ok(());
    }
}

fn check_cluster(attachment: &Attachment, local_control: &ControlFile) -> Result<()> {
    if attachment.facts.pg_major != local_control.facts().pg_major {
        return Err(other_major(attachment.volume, attachment.facts.pg_major));
    }
    let (found, expected) = (
        attachment.facts.system_identifier,
        local_control.facts().system_identifier,
    );
    if found == expected {
        return Ok(());
    }
    Err(Failure::new(format!(
        "volume {} holds another cluster than this directory was made for",
        attachment.volume
    ))
    .detail(format!(
        "Its system identifier is {found}, but the directory has {expected}."
    ))
    .hint("Check pg_quorum.nodes, or create another directory: quorumctl replica create"))
}

/// Builds the directory. Returns a summary for the log.
async fn build(
    settings: &AttachSettings,
    attachment: &Attachment,
    local_control: &ControlFile,
    transport: &Transport,
    stages: &mut Stages,
) -> Result<String> {
    let layout = Layout::new(&settings.pgdata, &attachment.facts);
    pgdata::unlink_tablespaces(&layout)?;
    let image = build_directory(
        &layout,
        attachment,
        TablespacePlace::Private,
        &LastRun {
            keep: Keep::Nothing,
            control: local_control,
            replica: None,
        },
        transport,
        stages,
    )
    .await?;
    check_limits(settings, &image.built)?;
    let mut control = ControlFile::parse(&image.built.control_file)
        .map_err(|error| Failure::new(format!("the volume's pg_control cannot be used: {error}")))?;
    let redo = redo_point(attachment, control.last_checkpoint(), transport)
        .await
        .map_err(|error| {
            Failure::new("the storage nodes could not provide the log since the last checkpoint")
                .detail(error.to_string())
                .until_nodes_answer()
        })?;
    let end = attachment.vdl;
    rebuild(&layout, attachment, redo, end, transport).await?;
    stages.end("WAL");
    image.built.leave_to_replay(redo)?;
    control.set_standby(redo..end);
    pgdata::make_readable(&layout, &control)?;
    write_control_file(&layout, &control)?;
    stages.end("control file");
    Ok(format!(
        "replica of volume {} at {end}, epoch {}: {} databases, {} relation forks, {} kB of log to replay",
        attachment.volume,
        attachment.epoch,
        image.built.databases,
        image.built.forks,
        end.bytes_since(redo) >> 10,
    ))
}

/// Makes the directory one that has never held the volume, because a replica keeps nothing of what a former writer has left.
fn forget_ownership(settings: &AttachSettings) -> Result<ComputeIdentity> {
    let failed = |error: PgdataError| Failure::new(error.to_string());
    pgdata::clear_force(&settings.pgdata).map_err(failed)?;
    let mut identity = load_identity(settings)?;
    if identity.last_held_epoch != 0 {
        identity.last_held_epoch = 0;
        identity.save(&settings.pgdata).map_err(failed)?;
    }
    Ok(identity)
}

/// Finds the volume's durable end, and asks the nodes to keep everything readable from there on.
async fn keep_end_readable(config: &ClientConfig, compute: ComputeId) -> Result<PositionKeeper> {
    let deadline = Instant::now() + config.transport.timeouts.quorum;
    loop {
        let failure = match observe_volume(config).await {
            Ok(attachment) => {
                let keeper = PositionKeeper::new(compute, attachment, &config.transport)
                    .map_err(|error| Failure::new(error.to_string()))?;
                match keep_readable(&keeper).await {
                    None => return Ok(keeper),
                    Some(failure) => failure,
                }
            }
            Err(error @ (ObserveError::NoReadQuorum(_) | ObserveError::NotHeld { .. })) => {
                Failure::new("could not find the end of the volume")
                    .detail(error.to_string())
                    .hint("Start the storage nodes, or correct pg_quorum.nodes, then start again.")
                    .until_nodes_answer()
            }
            Err(error) => {
                return Err(Failure::new(format!("could not open a replica: {error}"))
                    .hint("Check the addresses in pg_quorum.nodes, and pg_quorum.volume."));
            }
        };
        if Instant::now() >= deadline {
            return Err(failure);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks the nodes to keep the attachment's VDL readable. Returns what went wrong if no holder of some share does.
async fn keep_readable(keeper: &PositionKeeper) -> Option<Failure> {
    let answers = keeper.keep_readable(keeper.attachment().vdl).await;
    if keeper.holds(&answers) > 0 {
        return None;
    }
    let problems = answers
        .iter()
        .filter(|answer| answer.outcome.is_err())
        .map(|answer| {
            let error = answer.outcome.as_ref().err().map(ToString::to_string);
            let (node, address) = (&answer.member.node, &answer.member.address);
            format!("{node} ({address}) {}", error.unwrap_or_default())
        });
    Some(
        Failure::new("no storage node can keep the end of the volume readable")
            .detail(problems.collect::<Vec<_>>().join("\n"))
            .until_nodes_answer(),
    )
}

/// Repeats the request for as long as the directory is being built. The link worker then goes on with it. Returns if the nodes
/// refuse, as they do when another writer has taken the volume in the meantime.
async fn keep_on(keeper: &PositionKeeper) {
    loop {
        tokio::time::sleep(KEEP_EVERY).await;
        let answers = keeper.keep_readable(keeper.attachment().vdl).await;
        let is_refused = answers
            .iter()
            .any(|answer| matches!(answer.outcome, Err(CallError::Refused(_))));
        if is_refused && keeper.holds(&answers) == 0 {
            return;
        }
    }
}
