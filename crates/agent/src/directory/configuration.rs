//! Writes the data directory's configuration before a start, so that a kept directory behaves like a new one.
//!
//! `postgresql.conf` gets the parameters that follow the policy or the writer. They are marked as the server's own, so they do not
//! go to the volume. All of the user's parameters are inherited from the volume, also those that `ALTER SYSTEM` has written in this
//! directory, because only inherited ones fall back after a failed start.

use anyhow::Result;
use api::Policy;
use pgdata::configuration::{
    Configuration, ConfigurationState, HBA, IDENT, Parameters, is_local_parameter, line,
};
use quorum::succession::STANDBY_LIMITS;

use super::access_rules::{DEFAULT_HBA, Login};
use super::sizing::RELOADABLE;
use super::usage::Disk;
use super::{LOCAL_CONF, control_file, logged_limits, pgdata, sizing, write};
use crate::messages::{Setup, StartAs};
use crate::protocol::Placement;

/// The default of `min_wal_size`.
const MIN_WAL_MB: u32 = 80;

pub fn configure(setup: &Setup, role: StartAs, placement: &Placement) -> Result<Fallback> {
    let before = ConfigurationState::load(pgdata())?;
    let (mut state, volume) = (before.clone(), before.proposal());
    if state.of_volume.as_ref() == Some(&volume) {
        state.local.overrides.clear();
        state.local.access.clone_from(&volume.access);
        state.settle();
    }
    set_own_parameters(&mut state, &own_parameters(setup, role, placement, &volume)?)?;
    // A start that was interrupted says nothing about its parameters.
    state.tried = None;
    if state != before {
        state.save(pgdata())?;
    }
    write(
        pgdata().join("postgresql.auto.conf"),
        &lines(&state.local.overrides),
    )?;
    let login = Login {
        account: &placement.account,
        superuser: &setup.spec.superuser,
    };
    for (file, default) in [(HBA, DEFAULT_HBA), (IDENT, "")] {
        let text = volume.access.get(file).map_or(default, |access| &access.text);
        write(pgdata().join(file), &login.add_rules(file, text))?;
    }
    pgdata::clear_force(pgdata())?;
    Ok(Fallback(state.started.unwrap_or_default()))
}

/// Makes a running server's [`RELOADABLE`] parameters follow the policy, or give way to the user's. Returns whether it needs a reload.
/// Blocks while the extension exchanges settings with the volume.
pub fn update_sizing(policy: &Policy) -> Result<bool> {
    let lock = std::fs::File::open(pgdata().join("global"))?;
    let wanted = |state: &ConfigurationState| {
        let (mut own, mut sized) = (
            state.local.parameters.clone(),
            sizing::parameters(policy, &state.proposal()),
        );
        own.retain(|name, _| !RELOADABLE.contains(&name.as_str()));
        own.extend(RELOADABLE.iter().filter_map(|name| sized.remove_entry(*name)));
        own
    };
    let state = ConfigurationState::load(pgdata())?;
    if wanted(&state) == state.local.parameters {
        return Ok(false);
    }
    // The lock of the extension's `Exchange`.
    lock.lock()?;
    let mut state = ConfigurationState::load(pgdata())?;
    let own = wanted(&state);
    set_own_parameters(&mut state, &own)?;
    state.save(pgdata())?;
    Ok(true)
}

fn set_own_parameters(state: &mut ConfigurationState, own: &Parameters) -> Result<()> {
    for configuration in state.settled.iter_mut().chain([&mut state.local]) {
        configuration.parameters.clone_from(own);
    }
    let header = "# Written by quorum-agent. Use ALTER SYSTEM or quorumctl database set.";
    write(
        pgdata().join("postgresql.conf"),
        &format!("{header}\ninclude '../{LOCAL_CONF}'\n{}", lines(own)),
    )
}

fn lines(parameters: &Parameters) -> String {
    parameters.iter().map(|(name, value)| line(name, value)).collect()
}

fn own_parameters(
    Setup { spec, isolation, .. }: &Setup,
    role: StartAs,
    placement: &Placement,
    volume: &Configuration,
) -> Result<Parameters> {
    let (mut own, chosen) = (placement.parameters.clone(), volume.effective());
    if let Some(bytes) = Disk::of_home()?.budget(isolation.disk_budget) {
        let megabytes = (bytes >> 20).min(i32::MAX as u64);
        own.entry("max_slot_wal_keep_size".to_owned())
            .or_insert(format!("{megabytes}MB"));
    }
    own.retain(|name, _| !is_local_parameter(name) && !chosen.contains_key(name));
    own.extend(sizing::parameters(&spec.policy, volume));
    let limits = match role {
        StartAs::Writer => None,
        StartAs::Replica { limits } => Some(limits),
        StartAs::FollowerReplica => Some(logged_limits()?),
    };
    if let Some(limits) = limits {
        own.extend(
            STANDBY_LIMITS
                .map(str::to_owned)
                .into_iter()
                .zip(limits.map(|limit| limit.to_string())),
        );
    }
    // `ReadControlFile` (xlog.c, 15.20) wants space for two WAL segments before any library is loaded.
    let needed_mb = 2 * (control_file()?.facts().wal_segment_bytes >> 20);
    if needed_mb > MIN_WAL_MB {
        for name in ["min_wal_size", "max_wal_size"] {
            let value = volume.effective().remove(name);
            own.insert(name.to_owned(), value.unwrap_or_else(|| format!("{needed_mb}MB")));
        }
    }
    Ok(own)
}

/// The inherited parameters of the last successful start.
pub struct Fallback(Parameters);

impl Fallback {
    /// Makes the next start use them if other parameters may have caused this failure, and returns the names of those. The extension
    /// notices a failure before shared memory exists. A later one counts if its message names a parameter that has changed.
    pub fn prepare(self, failure: &str) -> Result<Option<Vec<String>>> {
        let mut state = ConfigurationState::load(pgdata())?;
        let tried = state.inherited();
        let is_blamed = |name: &String| tried.get(name) != self.0.get(name) && failure.contains(name);
        let is_due = state.tried.is_some() || tried.keys().chain(self.0.keys()).any(is_blamed);
        let changed = tried
            .keys()
            .filter(|name| tried.get(*name) != self.0.get(*name))
            .cloned()
            .collect();
        (state.started, state.tried) = (Some(self.0), is_due.then_some(tried));
        state.save(pgdata())?;
        Ok(is_due.then_some(changed))
    }
}
