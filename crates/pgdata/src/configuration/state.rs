//! `pg_quorum/configuration.json`: the volume's configuration and the server's own, as this directory has last seen them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use quorum::values::ValueVersion;
use serde::{Deserialize, Serialize};
use types::VolumeId;

use super::{AGENT_MAP, Configuration, HBA, IDENT, Parameters};
use crate::durable_file::{load_json, to_json};
use crate::{OWN_DIRECTORY, PgdataError, write_durably};

/// The parameters that change the results of statements, or their durability, and the access rules.
const SIGNIFICANT: [&str; 27] = [
    HBA,
    IDENT,
    "array_nulls",
    "bytea_output",
    "client_encoding",
    "datestyle",
    "default_tablespace",
    "default_text_search_config",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "extra_float_digits",
    "gin_fuzzy_search_limit",
    "intervalstyle",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "row_security",
    "search_path",
    "session_preload_libraries",
    "session_replication_role",
    "shared_preload_libraries",
    "standard_conforming_strings",
    "synchronous_commit",
    "timezone",
    "timezone_abbreviations",
    "transform_null_equals",
    "xmloption",
];

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigurationState {
    /// The volume to which `version` refers.
    pub volume: Option<VolumeId>,
    pub version: ValueVersion,
    /// `None` until the volume has a configuration.
    pub of_volume: Option<Configuration>,
    /// The server's own files, as of its last start or reload.
    pub local: Configuration,
    /// The same when nothing was left to publish. `None` in a directory of an earlier release.
    pub settled: Option<Configuration>,
    /// The parameters of `ALTER SYSTEM` commands since then, which count even if they have left the local file as it was. `None`
    /// stands for all.
    pub altered: BTreeSet<Option<String>>,
    /// The volume's parameters and rules that this server cannot use, with the reasons.
    pub unusable: BTreeMap<String, String>,
    /// The server's own files that PostgreSQL refuses, or that have a value that it refuses.
    pub invalid_files: BTreeSet<String>,
    /// The inherited parameters of the last start that has created its shared memory.
    pub started: Option<Parameters>,
    /// Those of a later start that has not.
    pub tried: Option<Parameters>,
}

/// A parameter or a file of rules in which a server differs from its volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    pub name: String,
    pub of_volume: Option<String>,
    pub local: Option<String>,
    pub reason: String,
}

impl Difference {
    /// Whether clients get other answers, or other access, because of it.
    pub fn is_significant(&self) -> bool {
        SIGNIFICANT.contains(&self.name.as_str())
    }
}

fn path(pgdata: &Path) -> PathBuf {
    pgdata.join(OWN_DIRECTORY).join("configuration.json")
}

impl ConfigurationState {
    /// Returns when the state was last saved.
    pub fn saved_at(pgdata: &Path) -> Option<std::time::SystemTime> {
        path(pgdata).metadata().ok()?.modified().ok()
    }

    /// Loads the state. A damaged file counts as none, with which all of the server's files are its own.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(pgdata: &Path) -> Result<ConfigurationState, PgdataError> {
        match load_json(&path(pgdata)) {
            Ok(Some(state)) => Ok(state),
            Ok(None) | Err(PgdataError::Damaged { .. }) => Ok(ConfigurationState {
                started: Some(Parameters::new()),
                ..ConfigurationState::default()
            }),
            Err(error) => Err(error),
        }
    }

    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, pgdata: &Path) -> Result<(), PgdataError> {
        write_durably(&path(pgdata), &to_json(&path(pgdata), self)?)
    }

    /// Returns the volume's configuration with the changes that this server has not published yet. A volume without one gets all
    /// of the server's.
    pub fn proposal(&self) -> Configuration {
        let Some(mut proposal) = self.of_volume.clone() else {
            return self.local.clone();
        };
        proposal.merge(self.settled.as_ref().unwrap_or(&self.local), &self.local);
        let is_altered =
            |name: &String| self.altered.contains(&None) || self.altered.contains(&Some(name.clone()));
        proposal.overrides.retain(|name, _| !is_altered(name));
        proposal.overrides.extend(
            self.local
                .overrides
                .clone()
                .into_iter()
                .filter(|(name, _)| is_altered(name)),
        );
        proposal
    }

    /// Marks the local changes as published, or as the server's own.
    pub fn settle(&mut self) {
        self.settled = Some(self.local.clone());
        self.altered.clear();
    }

    /// Returns the volume's parameters that the server's own files do not set.
    pub fn inherited(&self) -> Parameters {
        let (mut inherited, local) = (self.proposal().effective(), self.local.effective());
        inherited.retain(|name, _| !local.contains_key(name) && !self.unusable.contains_key(name));
        inherited
    }

    pub fn differences(&self) -> Vec<Difference> {
        let values = |configuration: &Configuration| {
            let mut values = configuration.effective();
            // The agent's map names the account of one server.
            let is_shared = |rule: &&str| !rule.trim_start_matches('"').starts_with(AGENT_MAP);
            let rules = |text: &str| String::from_iter(text.split_inclusive('\n').filter(is_shared));
            values.extend(
                configuration
                    .access
                    .iter()
                    .map(|(file, access)| (file.clone(), rules(&access.rules))),
            );
            values
        };
        let Some(of_volume) = self.of_volume.as_ref().map(values) else {
            return Vec::new();
        };
        let (local, proposed) = (values(&self.local), values(&self.proposal()));
        let mut reasons = self.unusable.clone();
        for name in local.keys().chain(of_volume.keys()) {
            if proposed.get(name) != of_volume.get(name) {
                reasons.insert(
                    name.clone(),
                    "the change is not saved in the volume yet".to_owned(),
                );
            } else if local.contains_key(name) && local.get(name) != of_volume.get(name) {
                reasons
                    .entry(name.clone())
                    .or_insert("set on this server".to_owned());
            }
        }
        for file in &self.invalid_files {
            reasons.insert(
                file.clone(),
                "the file has an error, so reloads may have no effect and the next start may fail".to_owned(),
            );
        }
        let difference = |(name, reason): (String, String)| Difference {
            of_volume: of_volume.get(&name).cloned(),
            local: local.get(&name).cloned(),
            name,
            reason,
        };
        reasons.into_iter().map(difference).collect()
    }
}
