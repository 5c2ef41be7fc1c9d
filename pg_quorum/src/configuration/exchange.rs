//! One round of bringing the volume's configuration and this server's files up to date.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Context, Result};
use client::{Attachment, Transport, VolumeValues};
use pgdata::OWN_DIRECTORY;
use pgdata::configuration::{ConfigurationFiles, ConfigurationState, PRELOAD, line};
use quorum::values::{SavedValue, ValueName, ValueVersion};
use types::VolumeId;

use super::{local_files, nodes};
use crate::pg::{config, config_files};
use crate::settings;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Changes of the server's files go to the volume.
    Writer,
    /// They stay the server's own.
    Replica,
}

impl Role {
    pub fn of(is_replica: bool) -> Role {
        if is_replica { Role::Replica } else { Role::Writer }
    }
}

/// Excludes the exchanges of other processes while it exists. Only [`Exchange::try_begin`] and [`Exchange::check`] call PostgreSQL.
pub struct Exchange {
    pub state: ConfigurationState,
    before: ConfigurationState,
    pgdata: PathBuf,
    config_file: String,
    files: ConfigurationFiles,
    _lock: File,
}

impl Exchange {
    /// Returns `None` while another exchange runs.
    pub fn try_begin() -> Result<Option<Exchange>> {
        let pgdata = config::data_directory();
        fs::create_dir_all(pgdata.join(OWN_DIRECTORY))?;
        // Any directory would do that nothing else locks or replaces.
        let lock = File::open(pgdata.join("global"))?;
        match lock.try_lock() {
            Err(fs::TryLockError::WouldBlock) => return Ok(None),
            outcome => outcome?,
        }
        let state = ConfigurationState::load(&pgdata)?;
        Ok(Some(Exchange {
            before: state.clone(),
            state,
            pgdata,
            config_file: config::get("config_file"),
            files: local_files::files(),
            _lock: lock,
        }))
    }

    /// Begins an exchange while the postmaster has no children that could run another.
    pub fn begin() -> Result<Exchange> {
        Exchange::try_begin()?.context("a process of an earlier server is still using them")
    }

    pub fn known_version(&self, volume: VolumeId) -> ValueVersion {
        match self.state.volume == Some(volume) {
            true => self.state.version,
            false => ValueVersion::NONE,
        }
    }

    /// Takes over the volume's configuration, if it is newer.
    pub fn receive(&mut self, volume: VolumeId, saved: &SavedValue) -> Result<()> {
        if saved.version > self.known_version(volume) {
            self.state.of_volume = Some(serde_json::from_slice(&saved.content)?);
            (self.state.volume, self.state.version) = (Some(volume), saved.version);
        }
        Ok(())
    }

    /// Loads the volume's configuration, and saves a writer's changes in it.
    pub async fn contact(
        &mut self,
        role: Role,
        attachment: &Attachment,
        values: &VolumeValues,
    ) -> Result<()> {
        if role == Role::Replica {
            self.state.settle();
        }
        let (volume, known) = (attachment.volume, self.known_version(attachment.volume));
        let loaded = values.load(ValueName::Configuration, known).await?;
        self.receive(volume, &loaded)?;
        let proposal = self.state.proposal();
        let is_saved = loaded.version != ValueVersion::NONE
            && loaded.version >= known
            && self.state.altered.is_empty()
            && self.state.of_volume.as_ref() == Some(&proposal);
        if role == Role::Writer && !is_saved {
            let (version, content) = (nodes::next_version(attachment), serde_json::to_vec(&proposal)?);
            values
                .save(ValueName::Configuration, SavedValue { version, content })
                .await?;
            (self.state.volume, self.state.version) = (Some(volume), version);
            self.state.of_volume = Some(proposal);
        }
        self.state.settle();
        Ok(())
    }

    /// Finds the volume's parameters and rules that this server cannot use.
    pub fn check(&mut self) {
        let (local, of_volume) = (self.state.local.effective(), self.state.proposal().effective());
        let foreign = of_volume
            .into_iter()
            .filter(|(name, value)| local.get(name) != Some(value));
        let problems = foreign
            .filter_map(|(name, value)| local_files::find_problem(&name, &value).map(|why| (name, why)));
        self.state.unusable = problems.collect();
        for (file, access) in self.state.proposal().access {
            let is_new = self
                .before
                .of_volume
                .as_ref()
                .is_some_and(|old| old.access.get(&file) != Some(&access));
            let is_refused = || match is_new {
                true => local_files::is_refused(&file, &access),
                false => self.before.unusable.contains_key(&file),
            };
            if self.state.local.access.get(&file) != Some(&access) && is_refused() {
                self.state
                    .unusable
                    .insert(file, "the volume's rules are not valid on this server".to_owned());
            }
        }
    }

    /// Returns the file with which the server's configuration begins.
    pub fn volume_conf(&self) -> PathBuf {
        self.pgdata.join(OWN_DIRECTORY).join("volume.conf")
    }

    /// Writes the files that have changed. Blocks.
    pub fn write(&mut self) -> Written {
        let mut written = Written::default();
        let local = self.state.local.clone();
        if let Some(before) = &self.before.of_volume {
            written.failure = self.state.update_copies(before, &self.files).err();
        }
        written.needs_reload = self.state.local != local;
        match self.write_volume_conf() {
            Ok(has_changed) => written.needs_reload |= has_changed,
            Err(error) => written.failure = Some(error),
        }
        // With the old state, the next exchange still recognizes the copies that could not be updated.
        if written.failure.is_none() && self.state != self.before {
            written.failure = self.state.save(&self.pgdata).err();
        }
        written
    }

    /// Returns whether the file has changed.
    pub fn write_volume_conf(&self) -> Result<bool, pgdata::PgdataError> {
        let mut text = String::from(
            "# The volume's parameters that this server does not set itself. Do not edit this file.\n",
        );
        let mut inherited = self.state.inherited();
        let libraries = inherited.remove(PRELOAD);
        text.extend(inherited.iter().map(|(name, value)| line(name, value)));
        text.push_str(&line("include", &self.config_file));
        text.extend(libraries.map(|list| line(PRELOAD, &list)));
        let has_changed = !fs::read(self.volume_conf()).is_ok_and(|old| old == text.as_bytes());
        if has_changed {
            pgdata::write_atomically(&self.volume_conf(), text.as_bytes())?;
        }
        Ok(has_changed)
    }
}

/// The outcome of [`Exchange::write`]. Some files may have changed despite a failure.
#[derive(Default)]
#[must_use]
pub struct Written {
    needs_reload: bool,
    failure: Option<pgdata::PgdataError>,
}

impl Written {
    pub fn reload(self) -> Result<()> {
        if self.needs_reload {
            config_files::request_reload();
        }
        self.without_reload()
    }

    pub fn without_reload(self) -> Result<()> {
        self.failure.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Runs an exchange at the end of an attach, on the main thread of its child. So a writer publishes only what it can start with.
///
/// # Errors
/// The nodes or the disk fail. The link worker tries again.
pub async fn after_attach(role: Role, attachment: &Attachment, transport: &Transport) -> Result<()> {
    if !settings::volume_settings() {
        return Ok(());
    }
    let mut exchange = Exchange::begin()?;
    let contacted = exchange
        .contact(role, attachment, &nodes::connect(attachment, transport)?)
        .await;
    exchange.check();
    exchange.write().reload().and(contacted)
}
