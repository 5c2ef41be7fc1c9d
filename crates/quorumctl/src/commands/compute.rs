//! `quorumctl compute`: data directories of servers.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use client::{LocateError, StateError, control_file};
use pgdata::{AuthMethod, Inheritance, NewDirectory};
use serde::Serialize;

use super::follower::guards::source_of;
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Subcommand, Debug)]
pub enum ComputeCommand {
    /// Create a data directory for an existing volume, in seconds regardless of the volume's size
    #[command(
        after_help = "Example:\n  quorumctl --nodes 10.0.0.1:7101,10.0.0.2:7101 compute create -D /var/lib/postgresql/15/new --port 5433\n  pg_ctl -D /var/lib/postgresql/15/new start\n\nThe server gets its settings and access rules from the volume, except for ports, paths and keys."
    )]
    Create(Create),
}

#[derive(Args, Debug)]
pub struct Create {
    #[command(flatten)]
    directory: DirectoryFlags,
    /// Let the first start take the volume from its owner, even if that server is alive
    #[arg(long)]
    force: bool,
}

/// The properties of a new data directory.
#[derive(Args, Debug)]
pub struct DirectoryFlags {
    /// The new directory, which must be empty or not exist yet
    #[arg(short = 'D', long = "pgdata", value_name = "DIR")]
    pgdata: PathBuf,
    /// The server's port [default: PostgreSQL's, 5432]
    #[arg(long)]
    port: Option<u16>,
    /// Write a pg_hba.conf with this method for Unix sockets and for TCP from this machine [default: the volume's
    /// rules; if it has none, peer and scram-sha-256]
    #[arg(long, value_name = "METHOD", value_parser = ["trust", "peer", "scram-sha-256", "md5", "reject"])]
    auth: Option<String>,
    /// Owner of the new directory, if root runs this command [default: the owner of the closest existing directory on
    /// its path]
    #[arg(long, value_name = "UID:GID")]
    owner: Option<String>,
}

impl DirectoryFlags {
    /// Returns the flags for a server that only its own account can reach.
    pub fn private(pgdata: PathBuf) -> DirectoryFlags {
        DirectoryFlags {
            pgdata,
            port: None,
            auth: Some("trust".to_owned()),
            owner: None,
        }
    }
}

pub async fn run(invocation: &Invocation<'_>, command: &ComputeCommand) -> Result<bool> {
    match command {
        ComputeCommand::Create(create) => make(invocation, create).await,
    }
}

#[derive(Serialize, Debug)]
struct Created {
    pgdata: PathBuf,
    volume: String,
    compute: String,
    pg_major: types::PgMajor,
    force: bool,
}

async fn make(invocation: &Invocation<'_>, create: &Create) -> Result<bool> {
    let mut new = new_directory(invocation, &create.directory).await?;
    new.force = create.force;
    let identity = new.create(inheritance(invocation, &create.directory).await?.as_ref())?;
    if let Some(source) = source_of(&invocation.config()?).await {
        eprintln!(
            "quorumctl: the volume follows volume {source}, so this server starts only after a switchover or a promotion; quorumctl replica create makes one that starts now"
        );
    }
    let created = Created {
        pgdata: new.pgdata,
        volume: new.volume.volume.to_string(),
        compute: identity.compute.to_string(),
        pg_major: new.volume.facts.pg_major,
        force: new.force,
    };
    if invocation.json {
        print_json(&created)?;
    } else {
        print_text(&text(&created, new.volume.owner.map(|owner| owner.to_string())))?;
    }
    Ok(true)
}

/// Returns the properties of a new data directory for the volume.
pub async fn new_directory(invocation: &Invocation<'_>, flags: &DirectoryFlags) -> Result<NewDirectory> {
    let config = invocation.config()?;
    let pgdata = std::path::absolute(&flags.pgdata).context("-D")?;
    let owner = owner(flags.owner.as_deref(), &pgdata)?;
    let volume = match control_file(&config).await {
        Err(StateError::NotFound(LocateError::NoVolume)) => bail!(
            "the nodes do not have a volume yet. Create a cluster with initdb instead, and start it with shared_preload_libraries = 'pg_quorum' and pg_quorum.nodes in its settings: this creates the volume"
        ),
        other => other?,
    };
    Ok(NewDirectory {
        pgdata,
        nodes: config.nodes.clone(),
        tls: invocation.tls_files(&config.nodes)?,
        token: invocation.token(&config.nodes)?,
        volume,
        port: flags.port,
        auth: auth_method(flags.auth.as_deref()),
        owner,
        force: false,
        replica: None,
    })
}

/// Returns the configuration that a new directory gets from the volume, if that has one.
pub async fn inheritance(invocation: &Invocation<'_>, flags: &DirectoryFlags) -> Result<Option<Inheritance>> {
    let configuration = operations::settings::load(&invocation.config()?).await?;
    Ok(configuration.map(|configuration| Inheritance {
        configuration,
        has_own_rules: flags.auth.is_some(),
    }))
}

fn text(created: &Created, owner: Option<String>) -> String {
    let dir = created.pgdata.display();
    let held = match (owner, created.force) {
        (Some(owner), true) => format!("The first start takes the volume from {owner}, alive or not.\n"),
        (Some(owner), false) => {
            format!(
                "The volume was last held by {owner}: the first start is refused while that server is alive.\n"
            )
        }
        (None, _) => String::new(),
    };
    format!(
        "{dir} is a compute of volume {volume} (PostgreSQL {major}).\n\
         {held}Review postgresql.conf, then start the server: pg_ctl -D {dir} start\n",
        volume = created.volume,
        major = created.pg_major,
    )
}

/// Returns the authentication methods that `--auth` selects.
pub fn auth_method(method: Option<&str>) -> AuthMethod {
    match method {
        None => AuthMethod::default(),
        // There is no peer authentication over TCP. `initdb` would use ident there, which is never wanted.
        Some("peer") => AuthMethod {
            local: "peer".to_owned(),
            ..AuthMethod::default()
        },
        Some(method) => AuthMethod {
            local: method.to_owned(),
            host: method.to_owned(),
        },
    }
}

/// Returns the user and group that the new directory must belong to, or `None` for those of the caller. A server
/// refuses to run as root, and to use a directory of another account.
pub fn owner(wanted: Option<&str>, pgdata: &Path) -> Result<Option<(u32, u32)>> {
    if let Some(text) = wanted {
        let parse = || {
            let (user, group) = text.split_once(':')?;
            Some((user.parse().ok()?, group.parse().ok()?))
        };
        return match parse() {
            Some(owner) => Ok(Some(owner)),
            None => {
                bail!("invalid --owner {text}: expected two numbers separated by a colon, such as 106:113")
            }
        };
    }
    let existing = pgdata
        .ancestors()
        .find_map(|directory| std::fs::metadata(directory).ok())
        .context("no parent of the new directory exists")?;
    let caller = std::fs::metadata("/proc/self").context("who calls?")?.uid();
    if caller != 0 {
        return Ok(None);
    }
    if existing.uid() == 0 {
        bail!(
            "PostgreSQL does not run as root, but the directory would belong to root: run this command as the server's account, or name that account with --owner UID:GID"
        );
    }
    Ok(Some((existing.uid(), existing.gid())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_for_unix_sockets_only() {
        assert_eq!(auth_method(Some("peer")).host, "scram-sha-256");
        assert_eq!(auth_method(Some("trust")).host, "trust");
        assert_eq!(auth_method(None).local, "peer");
    }
}
