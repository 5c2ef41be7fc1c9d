//! A major upgrade: a new volume is made from an old one by way of `pg_upgrade`.
//!
//! ```text
//!   old volume ── export ──► PGDATA.upgrade/old ── pg_upgrade --link ──► PGDATA ── import ──► new volume
//!        └──────────────── the users' larger relations, if the two share files ─────────────────┘
//! ```
//!
//! The old volume is only read.

mod attribute_versions;
mod old_volume;
mod programs;
mod shared_import;
mod workspace;

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use client::{
    ClientConfig, ImportOrigin, VolumeValues, control_file, create_drill_volume_with_shares,
    create_volume_with_shares, delete_volume, locate_volume, observe_volume, set_quota,
};
use pgdata::configuration::Configuration;
use pgdata::{AuthMethod, Inheritance, NewDirectory};
use quorum::segment::ANY_CLUSTER;
use quorum::values::{SavedValue, ValueName, ValueVersion};
use token::TokenFile;
use types::{COPY_IDENTIFIERS, Lsn, PgMajor, RelFork, VolumeName};

use self::old_volume::final_lsn;
pub use self::programs::Programs;
use self::workspace::Workspace;
use crate::export::{self, ExportRequest, Extent};

const ALLOW_WORKERS: &str = "pg_quorum.allow_workers";
const WRITTEN_MEANWHILE: &str = "a server has written to the old volume during the upgrade";

/// The plan of an upgrade.
pub struct Upgrade {
    pub progress: Box<dyn Fn(&str)>,
    pub old: ClientConfig,
    pub old_programs: Programs,
    pub new_programs: Programs,
    /// The new server's directory. It names the new volume and its token, but has the facts and limits of the old one.
    pub directory: NewDirectory,
    /// The old volume's configuration.
    pub inheritance: Option<Inheritance>,
    pub name: Option<VolumeName>,
    pub tablespaces: Option<PathBuf>,
    /// Further libraries for `shared_preload_libraries`.
    pub preload: Vec<String>,
    /// Whether the new volume's token, if any, was issued for this upgrade.
    pub is_token_issued: bool,
    /// Whether this process has created the new volume, and has not deleted it again.
    pub has_new_volume: Cell<bool>,
}

/// The size of an upgrade, and the duration of its steps.
pub struct Effort {
    pub bytes: u64,
    pub export: Duration,
    pub pg_upgrade: Duration,
    pub import: Duration,
}

impl Effort {
    pub fn total(&self) -> Duration {
        self.export + self.pg_upgrade + self.import
    }
}

impl Upgrade {
    /// Upgrades the volume's current content, and discards the result.
    pub async fn rehearse(&self) -> Result<Effort> {
        (self.progress)("rehearsing the upgrade");
        let workspace = self.begin(true).await?;
        let outcome = self.copy(&workspace, None, Extent::Whole).await;
        self.delete_new_volume().await;
        outcome.context("the rehearsal failed; nothing was stopped or changed")
    }

    /// Runs the command that stops the servers, if any, and upgrades. A failure leaves no new volume and no files.
    pub async fn perform(&self, stop_command: Option<&str>) -> Result<Effort> {
        let workspace = self.begin(false).await?;
        let outcome = self.stop_and_copy(&workspace, stop_command, Extent::Whole).await;
        match outcome {
            Ok(_) => workspace.keep_results(),
            Err(_) => self.delete_new_volume().await,
        }
        outcome.context("the upgrade failed; the old volume is intact, and its server can be started again")
    }

    /// Upgrades into an empty volume that the caller has created beside the old one, which must be at rest. Only the catalogs are
    /// copied, and no files are kept. The caller sets the quota.
    pub async fn fill(&self) -> Result<Effort> {
        let workspace = Workspace::claim(&self.directory.pgdata, None)?;
        self.stop_and_copy(&workspace, None, Extent::Catalogs).await
    }

    fn new_config(&self) -> ClientConfig {
        let mut config = self.old.clone();
        config.volume = Some(self.directory.volume.volume);
        config.transport.token = self.directory.token.clone().map(TokenFile::new);
        config
    }

    async fn begin(&self, is_rehearsal: bool) -> Result<Workspace> {
        let workspace = Workspace::claim(&self.directory.pgdata, self.tablespaces.as_deref())?;
        let shares = locate_volume(&self.old).await?.membership.share_count;
        let (config, name) = (self.new_config(), self.name.as_ref());
        if is_rehearsal {
            create_drill_volume_with_shares(&config, ANY_CLUSTER, name, shares, &self.progress).await?;
        } else {
            create_volume_with_shares(&config, ANY_CLUSTER, name, shares, &self.progress).await?;
        }
        self.has_new_volume.set(true);
        Ok(workspace)
    }

    async fn delete_new_volume(&self) {
        let volume = self.directory.volume.volume;
        let problem = match delete_volume(&self.new_config(), volume).await {
            Ok(deleted) if deleted.remaining.is_empty() => return self.has_new_volume.set(false),
            Ok(deleted) => deleted.remaining.join("; "),
            Err(error) => error.to_string(),
        };
        (self.progress)(&format!(
            "could not delete the new volume {volume}; use `volume delete` later: {problem}"
        ));
    }

    async fn stop_and_copy(
        &self,
        workspace: &Workspace,
        stop_command: Option<&str>,
        extent: Extent,
    ) -> Result<Effort> {
        if let Some(command) = stop_command {
            (self.progress)("stopping the server");
            let status = Command::new("sh")
                .args(["-c", command])
                .stdout(std::io::stderr())
                .status()?;
            ensure!(status.success(), "--stop-command failed ({status})");
        }
        let end = final_lsn(&self.old).await?;
        let effort = self.copy(workspace, Some(end), extent).await?;
        ensure!(final_lsn(&self.old).await? == end, WRITTEN_MEANWHILE);
        Ok(effort)
    }

    async fn copy(&self, workspace: &Workspace, lsn: Option<Lsn>, extent: Extent) -> Result<Effort> {
        let step = |name: &str| {
            (self.progress)(name);
            Instant::now()
        };
        let exporting = step("exporting the old volume");
        let (bytes, left_out) = self.export(&workspace.old_cluster(), lsn, extent).await?;
        let upgrading = step("running pg_upgrade");
        let superuser = self.pg_upgrade(workspace)?;
        let importing = step("importing the new volume");
        if let (Some(lsn), Extent::Catalogs) = (lsn, extent) {
            self.import_catalogs(lsn, left_out).await?;
        }
        self.first_start(workspace, &superuser)?;
        self.save_configuration()
            .await
            .context("could not save the settings in the new volume")?;
        if let (Extent::Whole, Some(quota)) = (extent, locate_volume(&self.old).await?.quota()) {
            set_quota(&self.new_config(), Some(quota.limit_bytes))
                .await
                .context("could not set the quota of the new volume")?;
        }
        Ok(Effort {
            bytes,
            export: upgrading - exporting,
            pg_upgrade: importing - upgrading,
            import: importing.elapsed(),
        })
    }

    /// Saves under the epoch of the import. Its server has run without the configuration, and so without the jobs of extensions.
    async fn save_configuration(&self) -> Result<()> {
        let Some(inheritance) = &self.inheritance else {
            return Ok(());
        };
        let config = self.new_config();
        let volume = observe_volume(&config).await?;
        let saved = SavedValue {
            version: ValueVersion {
                epoch: volume.epoch.number,
                number: 1,
            },
            content: serde_json::to_vec(&inheritance.configuration)?,
        };
        Ok(VolumeValues::connect(&volume, &config.transport)?
            .save(ValueName::Configuration, saved)
            .await?)
    }

    /// Returns the size of the export, and the forks that it has left out.
    async fn export(
        &self,
        pgdata: &Path,
        lsn: Option<Lsn>,
        extent: Extent,
    ) -> Result<(u64, Vec<(RelFork, u32)>)> {
        let request = ExportRequest {
            pgdata: pgdata.to_owned(),
            lsn,
            tablespaces: self.tablespaces.clone(),
            auth: local_trust(),
            standby: None,
            owner: None,
        };
        let (exported, left_out) = export::export(&self.old, &request, extent, &|_| {}).await?;
        if let Some(relation) = exported.incomplete.first() {
            bail!(
                "no storage node can build all pages of {}: {}",
                relation.fork,
                relation.reason
            );
        }
        ensure!(
            self.tablespaces.is_some() || pgdata::read_directory(&pgdata.join("pg_tblspc"))?.is_empty(),
            "the volume has tablespaces: name their new location with --tablespaces"
        );
        Ok((exported.bytes, left_out))
    }

    /// Returns the bootstrap superuser.
    fn pg_upgrade(&self, workspace: &Workspace) -> Result<String> {
        let (old, new) = (workspace.old_cluster(), &self.directory.pgdata);
        let superuser = self.old_programs.bootstrap_superuser(&old)?;
        self.new_programs
            .initdb(new, &superuser, &self.directory.volume.facts)?;
        if !attribute_versions::are_known(&self.new_programs, new)? {
            attribute_versions::remove(&self.old_programs, &old)?;
        }
        // A copy must run no background worker: that of a subscription would consume changes that the original needs.
        add_settings(
            &old,
            "max_worker_processes = 0\nmax_logical_replication_workers = 0\n",
        )?;
        add_settings(&old, &preload_setting(&self.preload))?;
        // A login trigger may use a table that has only a placeholder.
        if self.old_programs.major >= PgMajor::V17 {
            add_settings(&old, "event_triggers = off\n")?;
        }
        fs::copy(old.join("postgresql.conf"), new.join("postgresql.conf"))?;
        self.new_programs
            .pg_upgrade(&self.old_programs, workspace, &superuser)?;
        workspace.remove_old_cluster(self.old_programs.major)?;
        Ok(superuser)
    }

    /// Imports the upgraded cluster with its placeholders, and replaces it with a compute's directory for the new volume.
    async fn import_catalogs(&self, end: Lsn, forks: Vec<(RelFork, u32)>) -> Result<()> {
        let origin = ImportOrigin {
            volume: observe_volume(&self.old).await?,
            transport: self.old.transport.clone(),
            forks,
        };
        ensure!(origin.volume.vdl == end, WRITTEN_MEANWHILE);
        let (pgdata, config) = (&self.directory.pgdata, self.new_config());
        shared_import::import(pgdata, &config, origin).await?;
        pgdata::remove_tree(pgdata)?;
        let directory = NewDirectory {
            volume: control_file(&config).await?,
            force: true,
            ..self.directory.clone()
        };
        Ok(directory.create(None).map(drop)?)
    }

    /// Runs the new server, which imports its directory if that is still a cluster, and collects statistics.
    fn first_start(&self, workspace: &Workspace, superuser: &str) -> Result<()> {
        let local = NewDirectory {
            auth: local_trust(),
            ..self.directory.clone()
        };
        local.write_configuration()?;
        add_settings(&self.directory.pgdata, "pg_quorum.volume_settings = off\n")?;
        let analysis = self.new_programs.with_server(workspace, || {
            (self.progress)("collecting statistics");
            self.new_programs.analyze(workspace, superuser)
        })?;
        if let Err(error) = analysis {
            (self.progress)(&format!(
                "the statistics are incomplete; run vacuumdb --all --analyze-only: {error:#}"
            ));
        }
        self.directory.write_configuration()?;
        if let Some(inheritance) = &self.inheritance {
            inheritance.write(&self.directory)?;
        }
        if self.preload.is_empty() {
            return Ok(());
        }
        let libraries = [&["pg_quorum".to_owned()], &self.preload[..]].concat();
        add_settings(&self.directory.pgdata, &preload_setting(&libraries))
    }
}

/// Keeps the workers of a copy held back. The upgraded cluster has a system identifier that is no longer that of a copy.
pub fn keep_workers_held_back(configuration: &mut Configuration, old_identifier: u64) {
    let is_allowed = configuration.effective().get(ALLOW_WORKERS) == Some(&old_identifier.to_string());
    if COPY_IDENTIFIERS.contains(&old_identifier) && !is_allowed {
        configuration
            .overrides
            .insert(ALLOW_WORKERS.to_owned(), "off".to_owned());
    }
}

impl Drop for Upgrade {
    /// Removes a token that no volume needs.
    fn drop(&mut self) {
        if let Some(token) = &self.directory.token
            && self.is_token_issued
            && !self.has_new_volume.get()
        {
            drop(fs::remove_file(token));
        }
    }
}

/// Only the caller can reach the socket.
fn local_trust() -> AuthMethod {
    AuthMethod {
        local: "trust".to_owned(),
        host: "reject".to_owned(),
    }
}

fn preload_setting(libraries: &[String]) -> String {
    format!("shared_preload_libraries = '{}'\n", libraries.join(","))
}

fn add_settings(pgdata: &Path, lines: &str) -> Result<()> {
    let path = pgdata.join("postgresql.conf");
    File::options()
        .append(true)
        .open(&path)
        .and_then(|mut file| file.write_all(lines.as_bytes()))
        .with_context(|| format!("could not write {}", path.display()))
}
