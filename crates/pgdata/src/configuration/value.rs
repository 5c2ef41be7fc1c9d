//! A configuration: that of a volume, or the part of a server's files that a volume can keep. No I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_local_parameter;
use crate::create::quoted;

pub const HBA: &str = "pg_hba.conf";
pub const IDENT: &str = "pg_ident.conf";
pub const PRELOAD: &str = "shared_preload_libraries";

/// Values by their names in lower case.
pub type Parameters = BTreeMap<String, String>;

/// The content of [`HBA`] or [`IDENT`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AccessRules {
    /// The file as it is, or `rules` if it refers to other files.
    pub text: String,
    /// One rule in each line, without comments, alignment and references to other files.
    pub rules: String,
}

/// The volume keeps this as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    /// From `postgresql.conf` and the files that it includes.
    pub parameters: Parameters,
    /// From `ALTER SYSTEM`. They are kept apart, so that a `RESET` on any writer uncovers the former.
    pub overrides: Parameters,
    /// From `postgres -c`, which takes precedence over both.
    pub command_line: Parameters,
    /// By [`HBA`] and [`IDENT`].
    pub access: BTreeMap<String, AccessRules>,
    /// The keys of later releases, which are passed on.
    #[serde(flatten)]
    unknown: BTreeMap<String, serde_json::Value>,
}

impl Configuration {
    /// Returns the values that count.
    pub fn effective(&self) -> Parameters {
        let all = self
            .parameters
            .clone()
            .into_iter()
            .chain(self.overrides.clone())
            .chain(self.command_line.clone());
        all.filter(|(name, _)| !is_local_parameter(name)).collect()
    }

    /// Returns the values for a server without the extension.
    pub fn for_stock_server(&self) -> Parameters {
        let mut parameters = self.effective();
        parameters.retain(|name, _| !name.starts_with("pg_quorum."));
        if let Some(list) = parameters.get_mut(PRELOAD) {
            *list = Vec::from_iter(libraries(list).filter(|library| !is_own_library(library))).join(",");
        }
        parameters
    }

    /// Applies the changes that a writer has made to its own files. Values that it has not changed stay its own.
    pub fn merge(&mut self, before: &Configuration, now: &Configuration) {
        // The writer runs with a value that it has changed, whatever an earlier writer has set with a higher precedence.
        let edited = changes(&before.parameters, &now.parameters);
        let altered = changes(&before.overrides, &now.overrides);
        self.overrides
            .retain(|name, _| now.overrides.contains_key(name) || !edited.contains_key(name));
        self.command_line.retain(|name, _| {
            now.command_line.contains_key(name) || !(edited.contains_key(name) || altered.contains_key(name))
        });
        merge(&mut self.command_line, &before.command_line, &now.command_line);
        merge(&mut self.parameters, &before.parameters, &now.parameters);
        merge(&mut self.overrides, &before.overrides, &now.overrides);
        // Rules that cannot be read are absent, which is not a removal.
        self.access.extend(changes(&before.access, &now.access));
    }
}

fn merge(volume: &mut Parameters, before: &Parameters, now: &Parameters) {
    volume.retain(|name, value| now.contains_key(name) || before.get(name) != Some(value));
    volume.extend(changes(before, now));
}

/// Returns the entries that are new or have another value.
fn changes<T: Clone + PartialEq>(
    before: &BTreeMap<String, T>,
    now: &BTreeMap<String, T>,
) -> BTreeMap<String, T> {
    let mut changed = now.clone();
    changed.retain(|name, value| before.get(name) != Some(value));
    changed
}

/// Returns a line of a configuration file.
pub fn line(name: &str, value: &str) -> String {
    format!("{name} = {}\n", quoted(value))
}

/// Returns the entries of a list such as [`PRELOAD`].
pub fn libraries(list: &str) -> impl Iterator<Item = &str> {
    let entries = list.split(',').map(|entry| entry.trim().trim_matches('"'));
    entries.filter(|entry| !entry.is_empty())
}

pub fn is_own_library(entry: &str) -> bool {
    matches!(entry.rsplit('/').next(), Some("pg_quorum" | "pg_quorum.so"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(json: serde_json::Value) -> Configuration {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn only_the_changes_of_a_writer_reach_the_volume() {
        let mut volume = of(json!({
            "parameters": {"kept": "1", "removed": "1", "uncovered": "1"}, "overrides": {"edited": "1"}, "later": [1]
        }));
        let before = of(json!({"parameters": {"kept": "2", "removed": "1", "uncovered": "2", "own": "2"}}));
        let now =
            of(json!({"parameters": {"kept": "2", "own": "2", "edited": "3"}, "overrides": {"new": "4"}}));
        volume.merge(&before, &now);
        let expected = json!({
            "parameters": {"kept": "1", "uncovered": "1", "edited": "3"}, "overrides": {"new": "4"}, "later": [1]
        });
        assert_eq!(volume, of(expected));
    }

    #[test]
    fn an_option_of_one_start_leaves_the_volumes_value_as_it_was() {
        let original = of(json!({"parameters": {"a": "1"}, "overrides": {"a": "2"}}));
        let (mut volume, with_option) = (original.clone(), of(json!({"command_line": {"a": "3"}})));
        volume.merge(&Configuration::default(), &with_option);
        assert_eq!(volume.effective()["a"], "3");
        volume.merge(&with_option, &Configuration::default());
        assert_eq!(volume, original);
    }

    #[test]
    fn a_value_stays_in_its_line() {
        assert_eq!(line("a", "'\\\nport = 1"), "a = '''\\\\\\nport = 1'\n");
    }
}
