//! Taking the volume, and the error messages for when that fails.

use client::{
    ClientConfig, CreateError, OwnFiles, TakeError, TakeRequest, Taken, Timeouts, Transport, create_volume,
    take_volume,
};
use pgdata::{ComputeIdentity, DirectoryContents, Failure, Result};
use tls::{Tls, TlsError};
use token::TokenFile;
use types::{Base, Lsn, Owner, PgMajor, VolumeId};

use super::report::Reporter;
use super::{AttachSettings, Occasion};
use crate::pg::{MAJOR, server};

/// The directory's identity, and the volume that it holds now.
pub struct HeldVolume {
    pub identity: ComputeIdentity,
    pub config: ClientConfig,
    pub taken: Taken,
}

/// The cluster in this directory, as `pg_control` and the directory's own notes describe it.
#[derive(Clone, Copy, Debug)]
pub struct LocalCluster {
    pub system_identifier: u64,
    pub last_checkpoint: Lsn,
    pub contents: DirectoryContents,
    /// The base of an unfinished import of exactly this state, if there was one.
    pub begun_import: Option<Base>,
}

/// Takes the volume under a new epoch. Creates it first if the nodes have none and this directory is to be imported.
/// Leaves the volume alone if it would replace a cluster that exists only in this directory. If another compute has the
/// volume, fails, and makes the directory a replica's if the server can follow that compute. A follower's servers always can.
pub async fn take(
    settings: &AttachSettings,
    cluster: &LocalCluster,
    reporter: &Reporter,
) -> Result<HeldVolume> {
    let identity = begin_attach(settings)?;
    let is_forced = pgdata::is_forced(&settings.pgdata);
    let mut config = client_config(settings, &identity, reporter)?;
    let mut request = TakeRequest {
        owner: Owner {
            compute: identity.compute,
            description: describe(settings),
        },
        last_held_epoch: if settings.takes_over {
            0
        } else {
            identity.last_held_epoch
        },
        force: is_forced,
        expected_system_identifier: Some(cluster.system_identifier),
        files: match cluster.contents {
            DirectoryContents::Cache => OwnFiles::Cache,
            DirectoryContents::Cluster | DirectoryContents::Unguarded => OwnFiles::Cluster {
                import: cluster.begun_import,
            },
        },
    };
    let progress = |text: &str| reporter.log(text);
    let mut taken = take_volume(&config, request.clone(), &progress).await;
    if let Err(TakeError::Superseded { by }) = &taken
        && let Some(owner) = &by.owner
        && identity.unfinished_attaches.contains(&owner.compute)
    {
        // That was this directory, under its ID of an earlier boot. The lease still counts.
        request.last_held_epoch = by.epoch;
        taken = take_volume(&config, request.clone(), &progress).await;
    }
    if let Err(TakeError::NoVolume { unfinished }) = taken {
        if cluster.contents != DirectoryContents::Cluster {
            let volume = identity
                .volume
                .map(|volume| format!(" {volume}"))
                .unwrap_or_default();
            return Err(Failure::new(format!("the storage nodes have no volume, but this directory belongs to volume{volume}"))
                .detail("Nothing was changed.")
                .hint("Check the addresses in pg_quorum.nodes. The files in this directory are only an incomplete cache and cannot be imported."));
        }
        config.volume = config.volume.or(unfinished);
        let created = create_volume(&config, cluster.system_identifier, None, &progress).await;
        config.volume = Some(created.map_err(|error| not_made(&error))?);
        taken = take_volume(&config, request, &progress).await;
    }
    match taken {
        Ok(taken) => Ok(HeldVolume {
            identity,
            config,
            taken,
        }),
        Err(
            error @ (TakeError::OwnerAlive { .. }
            | TakeError::Superseded { .. }
            | TakeError::Contended { .. }
            | TakeError::Role(_)),
        ) if (settings.can_follow || matches!(error, TakeError::Role(_)))
            && cluster.contents == DirectoryContents::Cache =>
        {
            pgdata::become_replica(&settings.pgdata).map_err(|error| Failure::new(error.to_string()))?;
            Err(Failure {
                hint: None,
                ..explain(settings, cluster, &error)
            })
        }
        Err(error) => Err(explain(settings, cluster, &error)),
    }
}

/// Returns how to reach the nodes, and the volume that this directory is for.
pub fn client_config(
    settings: &AttachSettings,
    identity: &ComputeIdentity,
    reporter: &Reporter,
) -> Result<ClientConfig> {
    let token = settings.token.clone().map(TokenFile::new);
    let config = ClientConfig {
        nodes: settings.nodes.clone(),
        volume: settings
            .volume
            .or(identity.volume)
            .or_else(|| volume_of(token.as_ref(), reporter)),
        transport: Transport {
            timeouts: Timeouts {
                quorum: settings.patience,
                ..Timeouts::default()
            },
            tls: settings.tls.clone().map(Tls::load).transpose().map_err(no_tls)?,
            token,
        },
    };
    // The members may have moved while this server ran. A start uses only the settings, because a copied directory must not
    // find the nodes of its original.
    Ok(
        match (settings.occasion, pgdata::load_attachment(&settings.pgdata)) {
            (Occasion::CrashRestart, Ok(Some(last))) => config.with_members(&last.membership),
            _ => config,
        },
    )
}

pub fn load_identity(settings: &AttachSettings) -> Result<ComputeIdentity> {
    ComputeIdentity::establish(&settings.pgdata).map_err(|error| Failure::new(error.to_string()))
}

/// Notes that the nodes may get a later epoch than the directory, in case the machine fails before that is recorded.
fn begin_attach(settings: &AttachSettings) -> Result<ComputeIdentity> {
    let mut identity = load_identity(settings)?;
    if identity.last_held_epoch != 0 && !identity.unfinished_attaches.contains(&identity.compute) {
        identity.unfinished_attaches.push(identity.compute);
        identity
            .save(&settings.pgdata)
            .map_err(|error| Failure::new(error.to_string()))?;
    }
    Ok(identity)
}

/// Returns the volume that the token is for. If a volume has to be created, it becomes this one.
fn volume_of(token: Option<&TokenFile>, reporter: &Reporter) -> Option<VolumeId> {
    let volume = token?.volume();
    volume.inspect_err(|error| reporter.log(error.to_string())).ok()
}

fn no_tls(error: TlsError) -> Failure {
    Failure::new(format!("could not set up TLS for the connections to the storage nodes: {error}"))
        .hint("Check pg_quorum.tls_ca_file, pg_quorum.tls_cert_file and pg_quorum.tls_key_file; the server's account must be able to read the files.")
}

fn not_made(error: &CreateError) -> Failure {
    match error {
        CreateError::Config(_) | CreateError::TooFewAddresses(_) => wrong_nodes(error),
        CreateError::NotReady(_)
        | CreateError::TooFewZones(_)
        | CreateError::TooFewForShares { .. }
        | CreateError::SameNode(_)
        | CreateError::Exists(_) => Failure::new(format!("could not create the volume: {error}")).hint(
            "A new volume needs six running nodes. Check the nodes, and the addresses in pg_quorum.nodes.",
        ),
    }
}

fn wrong_nodes(error: &impl std::fmt::Display) -> Failure {
    Failure::new(format!("invalid value for pg_quorum.nodes: {error}"))
        .hint("Name at least six storage nodes: pg_quorum.nodes = 'host:port,host:port,…'")
}

/// Describes this server so that an operator can find it.
fn describe(settings: &AttachSettings) -> String {
    format!(
        "{}:{} port {}",
        server::host_name(),
        settings.pgdata.display(),
        settings.port
    )
}

fn superseded(settings: &AttachSettings, by: &str) -> Failure {
    Failure::new("another compute has taken the volume since this one held it")
        .detail(format!("Now {by}."))
        .hint(format!(
            "Connect to that server. To start this one as its replica, set primary_conninfo. To take the volume back by force: quorumctl failover -D {} --force",
            settings.pgdata.display()
        ))
}

/// Neither state may replace the other automatically, so an operator has to decide.
fn other_content(cluster: &LocalCluster, volume: VolumeId, vdl: Lsn) -> Failure {
    let found = match cluster.contents {
        DirectoryContents::Unguarded => {
            "The file \"backup_label\" of a pg_quorum compute is missing here, so another server may have written to this directory."
        }
        DirectoryContents::Cluster | DirectoryContents::Cache => {
            "This directory was never attached to the volume."
        }
    };
    Failure::new("this directory holds a cluster, and the storage nodes hold another state of it")
        .detail(format!(
            "The last checkpoint of this directory is at {}, but volume {volume} is durable up to {vdl}. {found} Nothing was changed.",
            cluster.last_checkpoint
        ))
        .hint(
            "To continue with the volume, create a new directory for it: quorumctl compute create -D NEWDIR. To import the state of this directory instead, set pg_quorum.volume to a new volume: quorumctl volume create.",
        )
}

pub fn other_major(volume: VolumeId, found: PgMajor) -> Failure {
    Failure::new(format!("volume {volume} holds a cluster of PostgreSQL {found}, but this server is PostgreSQL {MAJOR}"))
        .hint(format!("Run the volume with PostgreSQL {found}. To copy it to a newer major version: quorumctl volume upgrade"))
}

fn explain(settings: &AttachSettings, cluster: &LocalCluster, error: &TakeError) -> Failure {
    match error {
        TakeError::Config(error) => wrong_nodes(error),
        TakeError::NoVolume { .. } => Failure::new(error.to_string()),
        TakeError::WhichVolume(_) => Failure::new(error.to_string())
            .hint("Check the addresses in pg_quorum.nodes, and pg_quorum.volume. To add a volume to these nodes: quorumctl volume create."),
        TakeError::OtherContent { volume, vdl } => other_content(cluster, *volume, *vdl),
        TakeError::OtherCluster { volume, pg_major: Some(found), .. } if *found != MAJOR => other_major(*volume, *found),
        TakeError::OtherCluster { .. } => Failure::new(error.to_string())
            .hint("To import this cluster, set pg_quorum.volume to a new volume: quorumctl volume create. To run the volume's cluster, create a directory for it: quorumctl compute create."),
        TakeError::NoQuorum { problems } => Failure::new("fewer than four of the six storage nodes can take part")
            .detail(problems.join("\n"))
            .hint("Start the storage nodes, or correct pg_quorum.nodes, then start again.")
            .until_nodes_answer(),
        TakeError::OwnerAlive { owner } => Failure::new(format!("the volume is in use by {owner}"))
            .detail("That server is alive: it has renewed its lease.")
            .hint(format!(
                "Stop it first. To take the volume from it by force: quorumctl failover -D {} --force",
                settings.pgdata.display()
            )),
        TakeError::Superseded { by } => superseded(settings, &by.to_string()),
        TakeError::Role(_) => Failure::new(error.to_string())
            .hint("Connect to the primary's writer, or create a replica with: quorumctl replica create -D DIR. To make this volume the primary, use: quorumctl follower switchover"),
        TakeError::Contended { .. } | TakeError::Contradiction(_) => Failure::new(error.to_string()),
    }
}
