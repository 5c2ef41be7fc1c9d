//! Reads the part of this server's configuration that a volume can keep, and checks what comes from the volume.

use std::path::Path;
use std::sync::LazyLock;

use pgdata::configuration::{
    AccessRules, Configuration, ConfigurationFiles, ConfigurationState, HBA, IDENT, PRELOAD, Parameters,
    is_local_parameter, is_own_library, libraries,
};

use crate::pg::{access_files, config, config_files};
use crate::settings;

/// First used in the postmaster, where no session's value hides one of them.
static COMMAND_LINE: LazyLock<Vec<(String, String)>> = LazyLock::new(config_files::command_line);

pub fn files() -> ConfigurationFiles {
    ConfigurationFiles {
        auto_conf: config::data_directory().join("postgresql.auto.conf"),
        access: [
            (HBA, config::get("hba_file").into()),
            (IDENT, config::get("ident_file").into()),
        ],
    }
}

/// Reads all files. A file or a value that PostgreSQL refuses keeps its former content, as in a reload.
pub fn read(state: &mut ConfigurationState) {
    let (local, invalid) = (&mut state.local, &mut state.invalid_files);
    invalid.clear();
    local.command_line = shareable(COMMAND_LINE.clone(), &local.command_line);
    let entries = config_files::parse(Path::new(&config::get("config_file")));
    let are_valid = |entries| {
        Parameters::from_iter(entries)
            .iter()
            .all(|(name, value)| config_files::is_valid(name, value))
    };
    if !entries.clone().is_some_and(are_valid) {
        invalid.insert("postgresql.conf".to_owned());
    }
    if let Some(entries) = entries {
        local.parameters = shareable(entries, &local.parameters);
        // Every server needs this much, so it is not a choice against the volume's other libraries.
        local
            .parameters
            .retain(|name, list| name != PRELOAD || !libraries(list).all(is_own_library));
    }
    read_overrides(local);
    for (file, path) in files().access {
        if let Some(access) = read_access(file, &path, local.access.get(file)) {
            local.access.insert(file.to_owned(), access);
        } else if file == HBA || path.exists() {
            invalid.insert(file.to_owned());
        }
    }
}

/// Reads only the file of `ALTER SYSTEM`.
pub fn read_overrides(local: &mut Configuration) {
    let path = files().auto_conf;
    if !path.exists() {
        local.overrides.clear();
    } else if let Some(entries) = config_files::parse(&path) {
        local.overrides = shareable(entries, &local.overrides);
    }
}

fn shareable(entries: Vec<(String, String)>, before: &Parameters) -> Parameters {
    let mut parameters = Parameters::new();
    for (name, value) in Parameters::from_iter(entries) {
        if is_local_parameter(&name) || settings::is_held(&name) {
            continue;
        }
        if before.get(&name) == Some(&value) || config_files::is_valid(&name, &value) {
            parameters.insert(name, value);
        } else if let Some(former) = before.get(&name) {
            parameters.insert(name, former.clone());
        }
    }
    parameters
}

fn read_access(file: &str, path: &Path, before: Option<&AccessRules>) -> Option<AccessRules> {
    let text = String::from_utf8(std::fs::read(path).ok()?).ok();
    if let Some(same) = before.filter(|before| Some(&before.text) == text.as_ref()) {
        return Some(same.clone());
    }
    let rules = match file {
        HBA => access_files::hba_rules(path)?,
        _ => access_files::ident_rules(path)?,
    };
    let text = text.filter(|text| !text.lines().any(may_name_a_file));
    Some(AccessRules {
        text: text.unwrap_or_else(|| rules.clone()),
        rules,
    })
}

/// Whether this server is known to refuse these rules, for example because it was built without their method.
pub fn is_refused(file: &str, access: &AccessRules) -> bool {
    let path = config::data_directory()
        .join(pgdata::OWN_DIRECTORY)
        .join("rules.new");
    let is_refused = pgdata::write_atomically(&path, access.text.as_bytes()).is_ok()
        && read_access(file, &path, None).is_none();
    // The next check replaces a file that stays.
    let _ = std::fs::remove_file(path);
    is_refused
}

fn may_name_a_file(line: &str) -> bool {
    let line = line.trim_start();
    let mut words = line.split([' ', '\t', ',']);
    !line.starts_with('#') && (line.starts_with("include") || words.any(|word| word.starts_with('@')))
}

/// Returns the reason why this server cannot use a parameter of the volume.
pub fn find_problem(name: &str, value: &str) -> Option<String> {
    if [PRELOAD, "session_preload_libraries"].contains(&name)
        && let Some(missing) =
            libraries(value).find(|entry| !is_own_library(entry) && !config_files::has_library(entry))
    {
        return Some(format!("library \"{missing}\" is not installed"));
    }
    let is_refused = settings::is_held(name)
        || settings::would_be_refused(name, value).is_some()
        || (name == PRELOAD && !libraries(value).any(is_own_library))
        || value.contains(char::REPLACEMENT_CHARACTER)
        || !config_files::is_valid(name, value);
    is_refused.then(|| "the parameter or its value is not valid on this server".to_owned())
}
