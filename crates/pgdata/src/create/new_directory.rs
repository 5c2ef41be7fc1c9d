//! Creates a new, empty PGDATA for an existing volume. It has everything that a server needs to start, but nothing of
//! the volume's content, which attach adds.

use std::fmt::Write as _;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use tls::TlsFiles;
use types::VolumeControl;
use wal::ControlFile;

use super::Inheritance;
use crate::PgdataError;
use crate::compute::{ComputeIdentity, place_tripwire, request_force};
use crate::write::{read_directory, remove_tree};

/// The directories that `initdb` creates in every version (`subdirs` in `initdb.c`), parents first.
pub(super) const FOLDERS: [&str; 25] = [
    "global",
    "pg_wal",
    "pg_wal/archive_status",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_notify",
    "pg_serial",
    "pg_snapshots",
    "pg_subtrans",
    "pg_twophase",
    "pg_multixact",
    "pg_multixact/members",
    "pg_multixact/offsets",
    "base",
    "base/1",
    "pg_replslot",
    "pg_tblspc",
    "pg_stat",
    "pg_stat_tmp",
    "pg_xact",
    "pg_logical",
    "pg_logical/snapshots",
    "pg_logical/mappings",
    "pg_quorum",
    "log",
];

/// How clients authenticate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthMethod {
    /// Over Unix sockets.
    pub local: String,
    /// Over TCP, from this machine.
    pub host: String,
}

impl Default for AuthMethod {
    /// Over Unix sockets, a user of the machine connects as the database user of the same name. Over TCP, a password is
    /// required.
    fn default() -> AuthMethod {
        AuthMethod {
            local: "peer".to_owned(),
            host: "scram-sha-256".to_owned(),
        }
    }
}

/// The properties of a new directory.
#[derive(Clone, Debug)]
pub struct NewDirectory {
    pub pgdata: PathBuf,
    /// The nodes' addresses, for `pg_quorum.nodes`.
    pub nodes: Vec<String>,
    /// The TLS files for connections to the nodes. `None` for unencrypted connections.
    pub tls: Option<TlsFiles>,
    /// A file with the token that the server sends to the nodes.
    pub token: Option<PathBuf>,
    pub volume: VolumeControl,
    /// `None`: PostgreSQL's default, 5432.
    pub port: Option<u16>,
    pub auth: AuthMethod,
    /// The user and group that the server runs as. `None` for those of the caller.
    pub owner: Option<(u32, u32)>,
    /// Whether the first start takes the volume by force from its current owner.
    pub force: bool,
    /// `None` for a writer.
    pub replica: Option<ReplicaSettings>,
}

impl NewDirectory {
    /// Like [`create_directory`], with the volume's configuration if it has one.
    ///
    /// # Errors
    /// See [`NewDirectoryError`].
    pub fn create(&self, inheritance: Option<&Inheritance>) -> Result<ComputeIdentity, NewDirectoryError> {
        let claim = Claim::take(&self.pgdata)?;
        let identity = fill(self, inheritance)?;
        claim.keep();
        Ok(identity)
    }

    /// Writes the configuration files, in place of any that exist.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn write_configuration(&self) -> Result<(), PgdataError> {
        for (name, text) in [
            ("postgresql.conf", settings(self).as_str()),
            ("postgresql.auto.conf", AUTO_CONF),
            ("pg_hba.conf", &host_based_authentication(&self.auth)),
            ("pg_ident.conf", IDENT),
        ] {
            let path = self.pgdata.join(name);
            if path.exists() {
                fs::remove_file(&path).map_err(PgdataError::io(&path))?;
            }
            write(&self.pgdata, name, text.as_bytes())?;
        }
        Ok(())
    }
}

/// The settings that only a replica needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaSettings {
    /// `cluster_name`. Without it, the replica is named after its directory.
    pub name: Option<String>,
    /// `pg_quorum.failover_priority`.
    pub priority: u16,
    /// The connection string for the volume's writer (`primary_conninfo`). A follower's replica may have an empty one.
    pub conninfo: String,
    /// The command that gets log that the writer no longer has.
    pub restore_command: String,
}

/// Why no directory was created.
#[derive(Debug, thiserror::Error)]
pub enum NewDirectoryError {
    #[error("{0} is not empty: name a directory that is empty or does not exist")]
    NotEmpty(PathBuf),
    #[error("{0} is not a directory")]
    NotADirectory(PathBuf),
    #[error(transparent)]
    Pgdata(#[from] PgdataError),
}

/// Creates the directory. Removes everything again if this fails.
///
/// # Errors
/// See [`NewDirectoryError`].
pub fn create_directory(new: &NewDirectory) -> Result<ComputeIdentity, NewDirectoryError> {
    new.create(None)
}

/// A directory that was empty or did not exist, and that this process has claimed. If the claim is dropped before
/// [`Claim::keep`], the directory is restored to what it was.
#[derive(Debug)]
pub(super) struct Claim {
    pgdata: PathBuf,
    existed: bool,
    is_kept: bool,
}

impl Claim {
    /// Creates the directory with the first of [`FOLDERS`]. If two processes want the same directory, only one of them
    /// can create that folder. The other one neither writes nor removes anything.
    pub fn take(pgdata: &Path) -> Result<Claim, NewDirectoryError> {
        let existed = check_empty(pgdata)?;
        make_root(pgdata)?;
        match DirBuilder::new().mode(0o700).create(pgdata.join(FOLDERS[0])) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                Err(NewDirectoryError::NotEmpty(pgdata.to_owned()))
            }
            Err(error) => Err(PgdataError::io(pgdata)(error).into()),
            Ok(()) => Ok(Claim {
                pgdata: pgdata.to_owned(),
                existed,
                is_kept: false,
            }),
        }
    }

    pub fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for Claim {
    /// Errors are ignored here, because the caller receives the original failure.
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        if !self.existed {
            let _ = fs::remove_dir_all(&self.pgdata);
            return;
        }
        for entry in read_directory(&self.pgdata).into_iter().flatten() {
            let _ = remove_tree(&entry.path());
        }
    }
}

/// Checks that the directory is empty or does not exist. Returns whether it exists.
fn check_empty(pgdata: &Path) -> Result<bool, NewDirectoryError> {
    match fs::read_dir(pgdata) {
        Ok(mut entries) => match entries.next() {
            None => Ok(true),
            Some(_) => Err(NewDirectoryError::NotEmpty(pgdata.to_owned())),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            Err(NewDirectoryError::NotADirectory(pgdata.to_owned()))
        }
        Err(error) => Err(PgdataError::io(pgdata)(error).into()),
    }
}

fn fill(new: &NewDirectory, inheritance: Option<&Inheritance>) -> Result<ComputeIdentity, NewDirectoryError> {
    let pgdata = &new.pgdata;
    for folder in &FOLDERS[1..] {
        make_folder(&pgdata.join(folder))?;
    }
    let version = format!("{}\n", new.volume.facts.pg_major);
    write(pgdata, "base/1/PG_VERSION", version.as_bytes())?;
    write(pgdata, "global/pg_control", &new.volume.control_file)?;
    new.write_configuration()?;
    if let Some(inheritance) = inheritance {
        inheritance.write(new)?;
    }
    if new.replica.is_some() {
        write(pgdata, "standby.signal", b"")?;
    }
    place_tripwire(pgdata, new.volume.volume)?;
    let identity = ComputeIdentity::new(Some(new.volume.volume));
    identity.save(pgdata)?;
    if new.force {
        request_force(pgdata)?;
    }
    // This file is written last: without it, no server accepts the directory as a cluster.
    write(pgdata, "PG_VERSION", version.as_bytes())?;
    if let Some((user, group)) = new.owner {
        give_away(pgdata, user, group)?;
    }
    Ok(identity)
}

/// Creates the data directory itself, and its parents.
fn make_root(pgdata: &Path) -> Result<(), PgdataError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(pgdata)
        .map_err(PgdataError::io(pgdata))?;
    // A server refuses a directory that other users may enter.
    fs::set_permissions(pgdata, std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .map_err(PgdataError::io(pgdata))
}

pub(super) fn make_folder(path: &Path) -> Result<(), PgdataError> {
    DirBuilder::new()
        .mode(0o700)
        .create(path)
        .map_err(PgdataError::io(path))
}

pub(super) fn write(pgdata: &Path, name: &str, content: &[u8]) -> Result<(), PgdataError> {
    let path = pgdata.join(name);
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()
        })
        .map_err(PgdataError::io(&path))
}

/// Changes the owner of a directory and everything below it, but not of what links lead to.
pub fn give_away(path: &Path, user: u32, group: u32) -> Result<(), PgdataError> {
    let metadata = fs::symlink_metadata(path).map_err(PgdataError::io(path))?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path).map_err(PgdataError::io(path))? {
            let entry = entry.map_err(PgdataError::io(path))?;
            give_away(&entry.path(), user, group)?;
        }
    }
    if (metadata.uid(), metadata.gid()) != (user, group) {
        lchown(path, Some(user), Some(group)).map_err(PgdataError::io(path))?;
    }
    Ok(())
}

pub(super) const AUTO_CONF: &str = "# Do not edit this file manually!\n\
                         # It will be overwritten by the ALTER SYSTEM command.\n";

pub(super) const IDENT: &str = "# MAPNAME       SYSTEM-USERNAME         PG-USERNAME\n";

/// Returns the settings for a volume without a configuration.
fn settings(new: &NewDirectory) -> String {
    // If `pg_control` cannot be parsed, the server's start refuses it and reports the reason.
    let limits = ControlFile::parse(&new.volume.control_file).map(|control| limits(&control));
    local_settings(new) + &limits.unwrap_or_default() + &time_zone_settings()
}

pub(super) fn local_settings(new: &NewDirectory) -> String {
    let mut text = format!(
        "# A pg_quorum compute: the data is in the volume, and this directory is a cache. Settings in this file take precedence\n\
         # over the volume's, which `quorumctl volume settings` prints.\n\n\
         shared_preload_libraries = 'pg_quorum'\n\
         pg_quorum.nodes = '{}'\n\
         pg_quorum.volume = '{}'\n\n",
        new.nodes.join(","),
        new.volume.volume,
    );
    let mut files = Vec::new();
    if let Some(tls) = &new.tls {
        files.extend([
            ("tls_ca", &tls.authority),
            ("tls_cert", &tls.certificate),
            ("tls_key", &tls.key),
        ]);
    }
    files.extend(new.token.as_ref().map(|token| ("token", token)));
    for (name, path) in files {
        let _ = writeln!(
            text,
            "pg_quorum.{name}_file = {}",
            quoted(&path.display().to_string())
        );
    }
    if let Some(port) = new.port {
        let _ = writeln!(text, "port = {port}");
    }
    if let Some(replica) = &new.replica {
        // An empty value would replace the default with which a follower's replica gets its log from the nodes.
        let conninfo = match replica.conninfo.as_str() {
            "" => "#primary_conninfo = 'user=replicator'".to_owned(),
            conninfo => format!("primary_conninfo = {}", quoted(conninfo)),
        };
        let _ = write!(
            text,
            "\n# While standby.signal is in the data directory, this server is a replica. It gets the log from the volume's writer,\n\
             # whose host and port replace those in primary_conninfo, and from the storage nodes what the writer no longer has.\n\
             # While the volume is a follower, all of the log comes from the storage nodes.\n\
             {conninfo}\n\
             restore_command = {}\n\
             wal_retrieve_retry_interval = 1s\n\
             cluster_name = {}\n\
             pg_quorum.failover_priority = {}\n\n",
            quoted(&replica.restore_command),
            quoted(replica.name.as_deref().unwrap_or_default()),
            replica.priority,
        );
    }
    text
}

/// Returns a string as `postgresql.conf` wants it (`DeescapeQuotedString`, guc-file.l, 15.18).
pub(crate) fn quoted(text: &str) -> String {
    format!(
        "'{}'",
        text.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n")
    )
}

/// Returns the settings that the log carries, as the cluster's last server had them. A server with lower limits may be
/// unable to take over its state, because prepared transactions and their locks need room.
pub(super) fn limits(control: &ControlFile) -> String {
    let parameters = control.parameters();
    let wal_level = ["minimal", "replica", "logical"];
    let wal_level = usize::try_from(parameters.wal_level)
        .ok()
        .and_then(|level| wal_level.get(level))
        .unwrap_or(&"replica");
    let on_or_off = |is_on| if is_on { "on" } else { "off" };
    format!(
        "max_connections = {}\n\
         max_worker_processes = {}\n\
         max_wal_senders = {}\n\
         max_prepared_transactions = {}\n\
         max_locks_per_transaction = {}\n\
         wal_level = {wal_level}\n\
         wal_log_hints = {}\n\
         track_commit_timestamp = {}\n",
        parameters.max_connections,
        parameters.max_worker_processes,
        parameters.max_wal_senders,
        parameters.max_prepared_transactions,
        parameters.max_locks_per_transaction,
        on_or_off(parameters.wal_log_hints),
        on_or_off(parameters.track_commit_timestamp),
    )
}

/// Returns an empty text if the machine's time zone is unknown.
pub(super) fn time_zone_settings() -> String {
    time_zone().map_or_else(String::new, |zone| {
        format!("timezone = '{zone}'\nlog_timezone = '{zone}'\n")
    })
}

/// Returns the machine's time zone, which `initdb` would have used as well.
fn time_zone() -> Option<String> {
    let link = fs::read_link("/etc/localtime").ok()?;
    let (_, zone) = link.to_str()?.split_once("zoneinfo/")?;
    let is_plain = zone
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/_+-".contains(c));
    is_plain.then(|| zone.to_owned())
}

/// The lines of `initdb`'s `pg_hba.conf`.
pub(super) fn host_based_authentication(auth: &AuthMethod) -> String {
    let mut text = String::from("# TYPE  DATABASE        USER            ADDRESS                 METHOD\n");
    for database in ["all", "replication"] {
        let _ = write!(
            text,
            "local   {database:<15} all                                     {local}\n\
             host    {database:<15} all             127.0.0.1/32            {host}\n\
             host    {database:<15} all             ::1/128                 {host}\n",
            local = auth.local,
            host = auth.host,
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::is_forced;
    use types::{BLOCK_SIZE, ClusterFacts, VolumeId};

    fn new(pgdata: PathBuf) -> NewDirectory {
        NewDirectory {
            pgdata,
            nodes: vec!["10.0.0.1:7101".into(), "10.0.0.2:7101".into()],
            tls: Some(TlsFiles {
                authority: "/pki/ca.pem".into(),
                certificate: "/pki/it's.pem".into(),
                key: "/pki/it's.key".into(),
            }),
            token: Some("/pki/it's.token".into()),
            volume: VolumeControl {
                volume: VolumeId::random(),
                facts: ClusterFacts {
                    system_identifier: 1,
                    timeline: 1,
                    wal_segment_bytes: 16 << 20,
                    data_checksums: false,
                    pg_control_version: 1300,
                    catalog_version: 202_209_061,
                    pg_major: types::PgMajor::V15,
                },
                control_file: vec![7; BLOCK_SIZE].into(),
                owner: None,
            },
            port: Some(5433),
            auth: AuthMethod::default(),
            owner: None,
            force: true,
            replica: None,
        }
    }

    #[test]
    fn a_new_directory_has_what_a_server_wants_and_nothing_of_the_content() {
        let parent = tempfile::tempdir().unwrap();
        let new = new(parent.path().join("a/compute"));
        let identity = create_directory(&new).unwrap();
        let pgdata = &new.pgdata;
        assert_eq!(fs::metadata(pgdata).unwrap().mode() & 0o777, 0o700);
        assert_eq!(fs::read_to_string(pgdata.join("PG_VERSION")).unwrap(), "15\n");
        assert_eq!(
            fs::read(pgdata.join("global/pg_control")).unwrap().len(),
            BLOCK_SIZE
        );
        let loaded = ComputeIdentity::load(pgdata).unwrap().unwrap();
        assert_eq!(loaded.compute, identity.compute);
        assert!(is_forced(pgdata));
        assert!(pgdata.join("backup_label").exists());
        let settings = fs::read_to_string(pgdata.join("postgresql.conf")).unwrap();
        assert!(settings.contains("pg_quorum.nodes = '10.0.0.1:7101,10.0.0.2:7101'\n"));
        assert!(settings.contains("port = 5433\n"));
    }

    #[test]
    fn a_replica_has_the_servers_signal_and_follows_the_writer() {
        let parent = tempfile::tempdir().unwrap();
        let mut new = new(parent.path().join("replica"));
        new.replica = Some(ReplicaSettings {
            name: None,
            priority: 1,
            conninfo: "host=a password='it''s'".to_owned(),
            restore_command: "quorumctl wal fetch %f \"%p\"".to_owned(),
        });
        create_directory(&new).unwrap();
        assert!(new.pgdata.join("standby.signal").exists());
        let settings = fs::read_to_string(new.pgdata.join("postgresql.conf")).unwrap();
        assert!(settings.contains("primary_conninfo = 'host=a password=''it''''s'''\n"));
        assert!(settings.contains("restore_command = 'quorumctl wal fetch %f \"%p\"'\n"));
    }

    #[test]
    fn a_directory_with_content_is_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        let pgdata = parent.path().join("compute");
        fs::create_dir(&pgdata).unwrap();
        fs::write(pgdata.join("precious"), "x").unwrap();
        let error = create_directory(&new(pgdata.clone())).unwrap_err();
        assert!(matches!(error, NewDirectoryError::NotEmpty(_)));
        assert!(pgdata.join("precious").exists());
        assert_eq!(fs::read_dir(&pgdata).unwrap().count(), 1);
    }

    #[test]
    fn what_another_process_makes_of_an_empty_directory_is_left_alone() {
        let parent = tempfile::tempdir().unwrap();
        let pgdata = parent.path().join("compute");
        fs::create_dir(&pgdata).unwrap();
        let first = Claim::take(&pgdata).unwrap();
        fs::write(pgdata.join("global/pg_control"), "x").unwrap();
        let error = Claim::take(&pgdata).unwrap_err();
        assert!(matches!(error, NewDirectoryError::NotEmpty(_)));
        assert!(pgdata.join("global/pg_control").exists());
        drop(first);
        assert_eq!(fs::read_dir(&pgdata).unwrap().count(), 0);
    }
}
