//! Applies the volume's parameters in `_PG_init`, before shared memory is sized and before the other libraries are loaded.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{ClientConfig, observe_volume};
use pgdata::ComputeIdentity;
use pgdata::configuration::{ConfigurationState, PRELOAD, Parameters, is_own_library, libraries};
use quorum::values::{SavedValue, ValueName, ValueVersion};
use types::VolumeId;
use wal::ControlFile;

use super::exchange::Exchange;
use super::{local_files, nodes};
use crate::pg::process::fork;
use crate::pg::{config, config_files};
use crate::settings;

/// How long to wait for the nodes before going on with the last known configuration. The attach reports their absence.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The inherited libraries that are listed after this one.
#[derive(Default)]
#[must_use]
pub struct LaterLibraries(Vec<String>);

impl LaterLibraries {
    pub fn load(self) {
        self.0.iter().for_each(|name| config_files::preload(name));
    }
}

/// Sets the inherited parameters, and loads the inherited libraries that are listed before this one.
pub fn inherit() -> LaterLibraries {
    if !settings::volume_settings() {
        return LaterLibraries::default();
    }
    let inherited = apply().unwrap_or_else(|error| {
        pgrx::warning!("pg_quorum: could not use the volume's settings: {error:#}");
        Parameters::new()
    });
    let mut names = libraries(inherited.get(PRELOAD).map_or("", String::as_str));
    names
        .by_ref()
        .take_while(|name| !is_own_library(name))
        .for_each(config_files::preload);
    LaterLibraries(
        names
            .filter(|name| !is_own_library(name))
            .map(str::to_owned)
            .collect(),
    )
}

/// Returns the inherited parameters.
fn apply() -> Result<Parameters> {
    let pgdata = config::data_directory();
    let mut exchange = Exchange::begin()?;
    local_files::read(&mut exchange.state);
    let is_replica = pgdata::starts_as_replica(&pgdata);
    if is_replica || exchange.state.settled.is_none() {
        exchange.state.settle();
    }
    if let Some(volume) = ComputeIdentity::load(&pgdata)
        .ok()
        .flatten()
        .and_then(|identity| identity.volume)
        && let Some(saved) = fetch(volume, exchange.known_version(volume))
    {
        exchange.receive(volume, &saved)?;
    }
    exchange.check();
    let loaded = exchange.state.local.effective();
    let written = exchange.write().without_reload();
    let inherited = match written {
        Ok(()) => choose(&mut exchange.state),
        Err(error) => {
            pgrx::warning!("pg_quorum: could not write the volume's settings: {error:#}");
            exchange.state.inherited()
        }
    };
    let local = exchange.state.local.effective();
    // PostgreSQL is already loading the libraries of the old copy.
    let updated_copies = local
        .iter()
        .filter(|(name, value)| *name != PRELOAD && loaded.get(*name) != Some(value));
    for (name, value) in inherited.iter().chain(updated_copies) {
        config_files::set_at_start(name, value);
    }
    if local != loaded {
        config_files::request_reload(); // resets what has been removed
    }
    if is_replica {
        raise_limits(&local);
    }
    if exchange.write_volume_conf().is_ok() {
        config_files::redirect(&exchange.volume_conf());
    }
    Ok(inherited)
}

/// Returns the parameters to inherit: the volume's, unless the last start has failed with just these.
fn choose(state: &mut ConfigurationState) -> Parameters {
    let (mut chosen, tried) = (state.inherited(), state.tried.take());
    match &state.started {
        Some(started) if *started == chosen => {}
        Some(started) if tried.as_ref() == Some(&chosen) => {
            pgrx::warning!(
                "pg_quorum: the last start failed, so this one uses the volume's former settings; pg_settings.pending_restart shows the others"
            );
            let local = state.local.effective();
            chosen.clone_from(started);
            chosen.retain(|name, _| !local.contains_key(name));
            config_files::request_reload();
        }
        _ => state.tried = Some(chosen.clone()),
    }
    if state.tried != tried {
        save(state);
    }
    chosen
}

/// Notes that the inherited parameters are good enough for shared memory. Called in the postmaster.
pub fn note_started() {
    if settings::volume_settings()
        && let Ok(mut state) = ConfigurationState::load(&config::data_directory())
        && state.tried.is_some()
    {
        state.started = state.tried.take();
        save(&state);
    }
}

fn save(state: &ConfigurationState) {
    if let Err(error) = state.save(&config::data_directory()) {
        pgrx::log!("pg_quorum: could not note the settings of this start: {error}");
    }
}

/// Gives a replica at least the limits that it has last seen in the log (`CheckRequiredParameterValues`, xlog.c 15.20). The writer may
/// not have restarted with the volume's yet, or may have its own.
fn raise_limits(local: &Parameters) {
    let bytes = std::fs::read(config::data_directory().join("global/pg_control")).unwrap_or_default();
    let Ok(writer) = ControlFile::parse(&bytes).map(|control| control.parameters()) else {
        return;
    };
    for (name, needed) in [
        ("max_connections", writer.max_connections),
        ("max_worker_processes", writer.max_worker_processes),
        ("max_wal_senders", writer.max_wal_senders),
        ("max_prepared_transactions", writer.max_prepared_transactions),
        ("max_locks_per_transaction", writer.max_locks_per_transaction),
    ] {
        if !local.contains_key(name) && i128::from(config::get_number(name)) < needed.into() {
            config_files::set_at_start(name, &needed.to_string());
        }
    }
}

/// Loads the configuration in a child, because the postmaster must have no threads.
fn fetch(volume: VolumeId, known: ValueVersion) -> Option<SavedValue> {
    let nodes = settings::nodes();
    let load = async move |transport| {
        let config = ClientConfig {
            nodes,
            volume: Some(volume),
            transport,
        };
        let values = nodes::connect(&observe_volume(&config).await?, &config.transport)?;
        let saved = values.load(ValueName::Configuration, known).await?;
        anyhow::Ok(serde_json::to_string(&(
            saved.version,
            String::from_utf8(saved.content)?,
        ))?)
    };
    let child = |mut pipe: std::fs::File| {
        let line = nodes::block_on(async move |transport| {
            tokio::time::timeout(FETCH_TIMEOUT, load(transport)).await
        })???;
        writeln!(pipe, "{line}").context("the postmaster has ended")
    };
    let mut answer: Option<(ValueVersion, String)> = None;
    let on_line = |line: &str| answer = serde_json::from_str(line).ok();
    fork::with_signals_blocked(|| fork::run_in_child(None, |pipe| child(pipe).is_err().into(), on_line))
        .ok()?;
    answer.map(|(version, content)| SavedValue {
        version,
        content: content.into(),
    })
}
