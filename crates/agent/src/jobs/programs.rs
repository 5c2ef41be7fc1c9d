//! Runs PostgreSQL's clients. They get another server's password in a file, so it is in no argument and no environment.

use std::process::{Output, Stdio};

use anyhow::{Context, Result, bail};
use api::Problem;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use types::PgMajor;

use super::messages::Remote;
use super::runner::{DIRECTORY, Work, path};

pub const PASSWORD_FILE: &str = "pgpass";
/// The name of a job's sessions, and the start of that of its replication.
pub const APPLICATION: &str = "pg_quorum_job";
const MAX_JOBS: usize = 8;
const MAX_NAMED: usize = 8;

/// These override the settings of databases and roles on the own server.
const OWN_OPTIONS: &str = "-c role=none -c default_transaction_read_only=off -c statement_timeout=0 -c lock_timeout=0 \
    -c idle_session_timeout=0 -c idle_in_transaction_session_timeout=0 -c temp_file_limit=-1 -c session_preload_libraries= \
    -c local_preload_libraries= -c session_replication_role=replica -c lc_messages=C -c log_statement=none \
    -c log_min_error_statement=panic -c log_min_duration_statement=-1 -c pg_stat_statements.track=none \
    -c synchronous_commit=on";
/// Makes any session print the same text for the same value. Poolers refuse these as options of the connection.
const PREAMBLE: &str = "SET client_encoding = 'UTF8'; SET search_path = pg_catalog; SET standard_conforming_strings = on;
    SET default_transaction_read_only = off; SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0;
    SET DateStyle = ISO; SET IntervalStyle = postgres; SET TimeZone = 'UTC'; SET bytea_output = hex; SET lc_monetary = 'C';
    SET row_security = off; SET client_min_messages = warning;
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('transaction_timeout', 'idle_session_timeout') \\g /dev/null\n";
/// The messages after which another attempt may succeed.
const PASSING: [&str; 6] = [
    "server closed the connection",
    "terminating connection",
    "connection to server was lost",
    "SSL SYSCALL error",
    "no connection to the server",
    "the database system is",
];

/// A database of this server or of another one.
#[derive(Clone)]
pub struct Database {
    /// The value of `--dbname`.
    pub conninfo: String,
    pub environment: Vec<(&'static str, String)>,
}

impl Database {
    /// Adds an option to the URI of another server.
    pub fn with_option(&self, option: &str) -> Database {
        let mark = if self.conninfo.contains('?') { '&' } else { '?' };
        Database {
            conninfo: format!("{}{mark}{option}", self.conninfo),
            ..self.clone()
        }
    }
}

/// Lists the first few names.
pub fn some_of<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let names = Vec::from_iter(names);
    let named = Vec::from_iter(names.iter().take(MAX_NAMED).map(AsRef::as_ref)).join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Returns the messages of the errors that `psql` or `pg_restore` has printed.
pub fn errors(output: &Output) -> Vec<String> {
    let text = String::from_utf8_lossy(&output.stderr);
    let lines = text.lines().filter_map(|line| line.split_once("ERROR:  "));
    lines.map(|(_, message)| message.to_owned()).collect()
}

/// Returns what a program has printed, if it has succeeded.
pub fn check(program: &str, output: Output) -> Result<Vec<u8>> {
    if output.status.success() {
        return Ok(output.stdout);
    }
    // pg_amcheck prints its findings as its output.
    let printed = if output.stderr.is_empty() || program == "pg_amcheck" {
        &output.stdout[..]
    } else {
        &[]
    };
    let text = String::from_utf8_lossy(&[&output.stderr, printed].concat())
        .trim()
        .replace("psql:<stdin>:", "line ")
        .replace(&format!("\npassword retrieved from file \"{PASSWORD_FILE}\""), "");
    let message = format!("{program} has failed ({}): {text}", output.status);
    match output.status.code().is_none() || PASSING.iter().any(|words| text.contains(words)) {
        true => bail!(Problem::unavailable(message)),
        false => bail!(Problem::conflict(message)),
    }
}

fn name_of(command: &Command) -> String {
    let program = std::path::Path::new(command.as_std().get_program());
    program
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

impl Work {
    pub fn local(&self, dbname: &str) -> Database {
        let spec = self.status.spec();
        let newer = if spec.postgres >= PgMajor::V17 {
            " -c transaction_timeout=0 -c event_triggers=off"
        } else {
            ""
        };
        Database {
            conninfo: format!("dbname='{}'", dbname.replace('\\', r"\\").replace('\'', r"\'")),
            environment: vec![
                // The home's own path may be too long for a socket.
                ("PGHOST", "/proc/self/cwd/..".to_owned()),
                ("PGPORT", self.status.placement.port.to_string()),
                ("PGUSER", spec.superuser),
                ("PGOPTIONS", format!("{OWN_OPTIONS}{newer}")),
            ],
        }
    }

    pub fn remote(&self, remote: &Remote) -> Result<Database> {
        let password = remote
            .password
            .as_ref()
            .map(|it| it.0.replace('\\', r"\\").replace(':', r"\:"));
        let line = password.map(|password| format!("*:*:*:*:{password}\n"));
        crate::directory::write(path(PASSWORD_FILE), &line.unwrap_or_default())?;
        Ok(Database {
            conninfo: remote.uri.clone(),
            environment: vec![
                ("PGPASSFILE", PASSWORD_FILE.to_owned()),
                ("PGCONNECT_TIMEOUT", "15".to_owned()),
            ],
        })
    }

    /// As many as the database may use cores.
    pub fn jobs_flag(&self) -> String {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        format!(
            "--jobs={}",
            (self.status.spec().policy.cpu.max as usize)
                .min(cores)
                .clamp(1, MAX_JOBS)
        )
    }

    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.status.placement.bin_directory.join(program));
        command
            .current_dir(DIRECTORY)
            .env("PGAPPNAME", APPLICATION)
            .env("LC_MESSAGES", "C")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Returns a program that connects to a database.
    pub fn client(&self, program: &str, database: &Database) -> Command {
        let mut command = self.command(program);
        command
            .args(["--no-password", "--dbname", &database.conninfo])
            .envs(database.environment.clone());
        command
    }

    pub fn spawn(&self, command: &mut Command) -> Result<Child> {
        command
            .spawn()
            .with_context(|| format!("cannot run {}", name_of(command)))
    }

    pub async fn output(&self, command: &mut Command) -> Result<Vec<u8>> {
        check(&name_of(command), self.spawn(command)?.wait_with_output().await?)
    }

    /// Makes the output of a running `pg_dump` the input of another program, and waits for both.
    pub async fn pipe(&self, mut dump: Child, mut target: Command) -> Result<()> {
        let input: Stdio = dump.stdout.take().context("no output")?.try_into()?;
        let (name, reader) = (name_of(&target), self.spawn(target.stdin(input))?);
        // It has a copy of the pipe, which would keep the writer waiting after the reader's end.
        drop(target);
        let (dumped, read) = tokio::try_join!(dump.wait_with_output(), reader.wait_with_output())?;
        match (check("pg_dump", dumped), check(&name, read)) {
            (Err(first), Err(second)) => Err(second.context(format!("{first:#}"))),
            (dumped, read) => dumped.and(read).map(drop),
        }
    }

    pub fn psql(&self, database: &Database) -> Command {
        let mut psql = self.client("psql", database);
        psql.args(["--no-psqlrc", "--quiet", "--no-align", "--tuples-only"]);
        psql
    }

    /// Runs a script, and goes on after its errors unless `psql` has a flag against that.
    pub async fn feed(&self, psql: &mut Command, script: &[u8]) -> Result<Output> {
        let mut child = self.spawn(psql.stdin(Stdio::piped()))?;
        let mut input = child.stdin.take().context("no input")?;
        // If it ends early, its output has the reason.
        let writing = async move { drop(input.write_all(&[PREAMBLE.as_bytes(), script].concat()).await) };
        Ok(tokio::join!(writing, child.wait_with_output()).1?)
    }

    /// Returns the rows of all statements, or the first error.
    pub async fn sql(&self, database: &Database, script: impl AsRef<[u8]>) -> Result<String> {
        let output = self
            .feed(self.psql(database).arg("--set=ON_ERROR_STOP=1"), script.as_ref())
            .await?;
        Ok(String::from_utf8_lossy(&check("psql", output)?)
            .trim_end()
            .to_owned())
    }

    /// Runs a script to its end, and notes its errors.
    pub async fn try_sql(&self, database: &Database, script: &[u8], subject: &str) -> Result<()> {
        let output = self.feed(&mut self.psql(database), script).await?;
        errors(&output)
            .iter()
            .for_each(|error| self.note(format!("{subject}: {error}")));
        check("psql", output).map(drop)
    }

    pub async fn json<T: DeserializeOwned>(&self, database: &Database, query: &str) -> Result<T> {
        Ok(serde_json::from_str(&self.sql(database, query).await?)?)
    }

    /// Runs a script that prints one row. Returns that, and the session, which lasts until it is dropped.
    pub async fn hold(&self, database: &Database, script: &str) -> Result<(String, Child)> {
        let mut psql = self.spawn(
            self.psql(database)
                .arg("--set=ON_ERROR_STOP=1")
                .stdin(Stdio::piped()),
        )?;
        let (input, mut row) = (psql.stdin.as_mut().context("no input")?, String::new());
        drop(input.write_all(format!("{PREAMBLE}{script}\n").as_bytes()).await);
        if BufReader::new(psql.stdout.as_mut().context("no output")?)
            .read_line(&mut row)
            .await?
            == 0
        {
            check("psql", psql.wait_with_output().await?)?;
            bail!("psql has printed no row");
        }
        Ok((row.trim_end().to_owned(), psql))
    }

    pub async fn analyze(&self, database: &str) -> Result<()> {
        self.progress("collecting statistics");
        let mut vacuumdb = self.client("vacuumdb", &self.local(database));
        self.output(vacuumdb.args(["--analyze-only", &self.jobs_flag()]))
            .await
            .map(drop)
    }
}
