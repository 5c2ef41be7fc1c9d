//! Changes parameters and access rules on the writer: all of them, or none.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use api::Problem;
use pgdata::configuration::{
    Configuration, ConfigurationState, HBA, PRELOAD, is_local_parameter, is_own_library, libraries, line,
};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::error::DbError;

use super::session::Session;
use crate::directory::access_rules::{Login, OWN_HBA_LINES, find_problem};
use crate::directory::{pgdata, write};
use crate::status::Status;

const MAX_PARAMETERS: usize = 200;
const MAX_NAME_BYTES: usize = 63;
/// How long to wait until the volume has a change, and how often to check.
const SAVE_TIMEOUT: Duration = Duration::from_secs(20);
const SAVE_POLL: Duration = Duration::from_millis(10);
/// The lists whose entries `ALTER SYSTEM` quotes (`GUC_LIST_QUOTE`), so that it needs them one by one.
const QUOTED_LISTS: [&str; 6] = [
    "local_preload_libraries",
    "oauth_validator_libraries",
    "search_path",
    "session_preload_libraries",
    PRELOAD,
    "temp_tablespaces",
];

/// Values by their names. `None` resets a parameter.
type Changes = BTreeMap<String, Option<String>>;
/// Contents by file name.
type Rules = BTreeMap<&'static str, String>;

/// Returns when the volume has the change. An error that is the request's fault is a [`Problem`].
pub async fn change(session: &Session, status: &Status, parameters: Changes, mut rules: Rules) -> Result<()> {
    ensure!(
        parameters.len() <= MAX_PARAMETERS,
        Problem::invalid(format!("expected at most {MAX_PARAMETERS} parameters"))
    );
    let parameters = Changes::from_iter(parameters.into_iter().map(normalize));
    for (name, value) in &parameters {
        check_parameter(session, name, value.as_deref()).await?;
    }
    check_values(&status.placement.bin_directory, &parameters).await?;
    let spec = status.spec();
    let login = Login {
        account: &status.placement.account,
        superuser: &spec.superuser,
    };
    let mut former_rules = Rules::new();
    for (file, text) in &mut rules {
        if let Some(problem) = find_problem(file, text) {
            bail!(Problem::invalid(format!("invalid {file}: {problem}")));
        }
        *text = login.add_rules(file, text);
        former_rules.insert(file, fs::read_to_string(pgdata().join(file))?);
    }
    // PostgreSQL checks only the files in use. It does not apply them before a reload.
    let checked = check_rules(session, &rules).await;
    write_rules(&former_rules)?;
    checked?;
    set_all(session, &parameters).await?;
    write_rules(&rules)?;
    session.execute("SELECT pg_reload_conf()").await?;
    await_saved(&rules).await
}

fn normalize((name, value): (String, Option<String>)) -> (String, Option<String>) {
    let name = name.to_ascii_lowercase();
    match value {
        Some(list) if name == PRELOAD && !libraries(&list).any(is_own_library) => {
            let all = Vec::from_iter(["pg_quorum"].into_iter().chain(libraries(&list)));
            (name, Some(all.join(",")))
        }
        value => (name, value),
    }
}

async fn check_parameter(session: &Session, name: &str, value: Option<&str>) -> Result<()> {
    let invalid = |reason: &str| Problem::invalid(format!("cannot set parameter {name:?}: {reason}"));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.".contains(&byte);
    ensure!(
        (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain),
        invalid("the name is not valid")
    );
    ensure!(
        !is_local_parameter(name) && name != "allow_alter_system",
        invalid("the supervisor manages addresses, paths, logs and the roles of servers")
    );
    let value = value.unwrap_or_default();
    ensure!(
        !value.contains(['\0', '\n', '\r']),
        invalid("expected a value of one line")
    );
    if session
        .value(&format!("SELECT current_setting('{name}', true) IS NULL"))
        .await?
        == "t"
    {
        ensure!(
            name.contains('.') && !name.starts_with("pg_quorum."),
            invalid("there is no such parameter")
        );
        // Before 17, `ALTER SYSTEM` accepts the parameter of a library that is not loaded only if the session has seen it.
        session
            .execute(&format!("SELECT set_config('{name}', '', true)"))
            .await
            .map_err(blame_request)?;
    }
    if name.ends_with("_preload_libraries") {
        let directory = session
            .value("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
            .await?;
        let directory = Path::new(&directory).join(if name.starts_with("local_") { "plugins" } else { "" });
        for library in libraries(value) {
            let file = format!(
                "{}.so",
                library.trim_start_matches("$libdir/").trim_end_matches(".so")
            );
            ensure!(
                directory.join(file).is_file(),
                invalid(&format!("library {library:?} is not installed"))
            );
        }
    }
    Ok(())
}

/// Lets a second `postgres` parse the values, because `ALTER SYSTEM` has no dry run, and replicas apply it immediately.
async fn check_values(bin_directory: &Path, parameters: &Changes) -> Result<()> {
    let lines = parameters
        .iter()
        .filter_map(|(name, value)| Some(line(name, value.as_ref()?)));
    fs::create_dir_all("check")?;
    write("check/postgresql.auto.conf", "")?;
    write("check/postgresql.conf", &String::from_iter(lines))?;
    let output = tokio::process::Command::new(bin_directory.join("postgres"))
        .args([
            "-C",
            "port",
            "-D",
            "check",
            "--log_line_prefix=",
            "--log_min_messages=warning",
        ])
        .stdin(Stdio::null())
        .output()
        .await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let messages = errors.lines().filter(|line| !line.ends_with("contains errors"));
    let messages =
        Vec::from_iter(messages.map(|line| line.split_once(":  ").map_or(line, |(_, message)| message)));
    ensure!(output.status.success(), Problem::invalid(messages.join("; ")));
    Ok(())
}

fn write_rules(rules: &Rules) -> Result<()> {
    rules
        .iter()
        .try_for_each(|(file, text)| write(pgdata().join(file), text))
}

async fn check_rules(session: &Session, rules: &Rules) -> Result<()> {
    write_rules(rules)?;
    for file in rules.keys() {
        let (view, own_lines, column) = match *file {
            HBA => ("pg_hba_file_rules", OWN_HBA_LINES, "type"),
            _ => ("pg_ident_file_mappings", 1, "map_name"),
        };
        let query = format!(
            "SELECT format('line %s: %s', line_number - {own_lines}, coalesce(error, 'the rule is not valid'))
             FROM {view} WHERE error IS NOT NULL OR {column} IS NULL"
        );
        if let Some(error) = session.first(&query).await.map_err(blame_request)? {
            bail!(Problem::invalid(format!("invalid {file}: {error}")));
        }
    }
    Ok(())
}

/// Only the server can check the values of extensions, and those that pg_quorum refuses. A refusal undoes the earlier commands.
async fn set_all(session: &Session, parameters: &Changes) -> Result<()> {
    let former = ConfigurationState::load(pgdata())?.proposal().overrides;
    for (done, (name, value)) in parameters.iter().enumerate() {
        if let Err(error) = session.execute(&alter_system(name, value.as_ref())).await {
            for name in parameters.keys().take(done) {
                session.execute(&alter_system(name, former.get(name))).await?;
            }
            return Err(blame_request(error));
        }
    }
    Ok(())
}

fn alter_system(name: &str, value: Option<&String>) -> String {
    let values = match value {
        None => vec!["DEFAULT".to_owned()],
        // An empty list would be saved as one library without a name.
        Some(list) if name.ends_with("_libraries") && list.trim().is_empty() => vec!["DEFAULT".to_owned()],
        Some(list) if QUOTED_LISTS.contains(&name) => split_list(list, !name.ends_with("_libraries"))
            .iter()
            .map(|entry| escape_literal(entry))
            .collect(),
        Some(value) => vec![escape_literal(value)],
    };
    format!(
        "ALTER SYSTEM SET {} = {}",
        escape_identifier(name),
        values.join(", ")
    )
}

/// Splits a valid list as `SplitIdentifierString` does (varlena.c, 15.20).
fn split_list(list: &str, folds_case: bool) -> Vec<String> {
    let mut is_quoted = false;
    let entries = list.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    let unquote = |entry: &str| match entry.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) => inner.replace("\"\"", "\""),
        None if folds_case => entry.to_ascii_lowercase(),
        None => entry.to_owned(),
    };
    entries.map(str::trim).map(unquote).collect()
}

/// Turns the server's refusal of a name or a value into a [`Problem`].
fn blame_request(error: anyhow::Error) -> anyhow::Error {
    const CODES: [&str; 5] = ["0A", "22", "42", "55P02", "F0"];
    match error.downcast_ref::<DbError>() {
        Some(refusal) if CODES.iter().any(|code| refusal.code().code().starts_with(code)) => {
            let parts = [Some(refusal.message()), refusal.detail(), refusal.hint()];
            Problem::invalid(Vec::from_iter(parts.into_iter().flatten()).join("; ")).into()
        }
        _ => error,
    }
}

async fn await_saved(rules: &Rules) -> Result<()> {
    let has_rules = |volume: &Configuration| {
        rules
            .iter()
            .all(|(file, text)| volume.access.get(*file).is_some_and(|saved| saved.text == *text))
    };
    let began = Instant::now();
    loop {
        let state = ConfigurationState::load(pgdata())?;
        if state.altered.is_empty() && state.of_volume.as_ref().is_some_and(has_rules) {
            return Ok(());
        }
        ensure!(
            began.elapsed() < SAVE_TIMEOUT,
            "the writer has the change, but could not save it in the volume yet"
        );
        tokio::time::sleep(SAVE_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quoted_lists_are_split() {
        let command = |name, value: &str| alter_system(name, Some(&value.to_owned()));
        assert_eq!(
            command("search_path", r#""$user", Public,"a,""B'""#),
            r#"ALTER SYSTEM SET "search_path" = '$user', 'public', 'a,"B'''"#
        );
        assert_eq!(
            command("datestyle", "iso, dmy"),
            r#"ALTER SYSTEM SET "datestyle" = 'iso, dmy'"#
        );
    }
}
