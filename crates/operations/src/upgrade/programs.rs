//! PostgreSQL's programs, as an upgrade runs them.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use pgdata::read_directory;
use types::{ClusterFacts, PgMajor};

use super::workspace::Workspace;

/// How long `pg_ctl` waits for an import: a week.
const IMPORT_TIMEOUT: &str = "--timeout=604800";
/// How many lines of a log to quote in an error.
const QUOTED_LINES: usize = 80;

/// The programs of one major version.
pub struct Programs {
    pub major: PgMajor,
    pub directory: PathBuf,
}

impl Programs {
    /// Checks that the directory, by default Debian's, has a server of this version.
    pub fn find(major: PgMajor, directory: Option<&Path>) -> Result<Programs> {
        let debians = PathBuf::from(format!("/usr/lib/postgresql/{major}/bin"));
        let directory = std::path::absolute(directory.unwrap_or(&debians))?;
        let expected = format!("expected PostgreSQL {major} in {}", directory.display());
        let programs = Programs { major, directory };
        let version = output(programs.command("postgres").arg("--version")).context(expected.clone())?;
        ensure!(
            version.contains(&format!("(PostgreSQL) {major}.")),
            "{expected}, but found {version}"
        );
        Ok(programs)
    }

    pub fn check_extension(&self) -> Result<()> {
        let libraries = output(self.command("pg_config").arg("--pkglibdir"))?;
        ensure!(
            Path::new(&libraries).join("pg_quorum.so").exists(),
            "pg_quorum.so is not in {libraries}: install the package postgresql-{}-pg-quorum",
            self.major
        );
        Ok(())
    }

    /// Returns a command without the caller's settings for connections, which are meant for other servers.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.directory.join(program));
        command.current_dir("/").stdin(Stdio::null());
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG")) {
            command.env_remove(name);
        }
        command
    }

    /// Returns the name of the role that `initdb` created in a stopped cluster. `pg_upgrade` must run as that role in both
    /// clusters (`check_is_install_user`, check.c, 17.12).
    pub fn bootstrap_superuser(&self, pgdata: &Path) -> Result<String> {
        let mut names = self.query(
            pgdata,
            "template1",
            "SELECT rolname AS value FROM pg_authid WHERE oid = 10",
        )?;
        names.pop().context("the cluster has no bootstrap superuser")
    }

    /// Runs a statement in a stopped cluster, and returns the column `value` of its result.
    pub fn query(&self, pgdata: &Path, database: &str, statement: &str) -> Result<Vec<String>> {
        // The statement is far smaller than a pipe's buffer.
        let (input, mut writer) = std::io::pipe()?;
        writeln!(writer, "{}", statement.replace('\n', " "))?;
        drop(writer);
        let mut server = self.command("postgres");
        server.args([
            "--single",
            "-F",
            "--exit_on_error=on",
            "--search_path=pg_catalog",
            "-D",
        ]);
        let printed = output(server.arg(pgdata).args(["--", database]).stdin(input))?;
        // The format is that of `printatt` (printtup.c, 15.18).
        let rows = printed.split("1: value = \"").skip(1);
        Ok(rows
            .filter_map(|row| Some(row.split_once("\"\t")?.0.to_owned()))
            .collect())
    }

    /// Creates a cluster that `pg_upgrade` accepts for an old one with these facts. Locale and encoding do not matter, since
    /// it copies them (`set_locale_and_encoding`, pg_upgrade.c, 17.12).
    pub fn initdb(&self, pgdata: &Path, superuser: &str, old: &ClusterFacts) -> Result<()> {
        let mut initdb = self.command("initdb");
        initdb
            .args([
                "--no-sync",
                "--no-locale",
                "--encoding=UTF8",
                "--auth-local=trust",
                "--auth-host=reject",
            ])
            .arg(format!("--username={superuser}"))
            .arg(format!("--wal-segsize={}", old.wal_segment_bytes >> 20));
        // The second option exists since checksums are the default.
        if old.data_checksums {
            initdb.arg("--data-checksums");
        } else if output(self.command("initdb").arg("--help"))?.contains("--no-data-checksums") {
            initdb.arg("--no-data-checksums");
        }
        output(initdb.arg(pgdata)).map(drop)
    }

    pub fn pg_upgrade(&self, old: &Programs, workspace: &Workspace, superuser: &str) -> Result<()> {
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        let mut command = self.command("pg_upgrade");
        command.current_dir(&workspace.temporary).args([
            "--link",
            "--username",
            superuser,
            "--jobs",
            &jobs.to_string(),
        ]);
        command.args((self.major >= PgMajor::V17).then_some("--sync-method=syncfs"));
        for (option, directory) in [
            ("--old-bindir", &old.directory),
            ("--old-datadir", &workspace.old_cluster()),
            ("--new-datadir", &workspace.pgdata),
            ("--socketdir", &workspace.sockets),
        ] {
            command.arg(option).arg(directory);
        }
        output(&mut command).map(drop).map_err(|error| {
            let runs = read_directory(&workspace.pgdata.join("pg_upgrade_output.d")).unwrap_or_default();
            let directories = runs.iter().flat_map(|run| [run.path(), run.path().join("log")]);
            let files = directories
                .flat_map(|directory| read_directory(&directory))
                .flatten();
            let message = format!("{error:#}");
            // The files to which the message refers are about to be removed.
            let named = files
                .map(|file| file.path())
                .filter(|file| file.is_file() && message.contains(&*file.to_string_lossy()));
            anyhow!("{message}{}", named.map(|file| quote(&file)).collect::<String>())
        })
    }

    /// Collects the planner's statistics on the new server, which `pg_upgrade` leaves out in whole or in part.
    pub fn analyze(&self, workspace: &Workspace, superuser: &str) -> Result<()> {
        let jobs = std::thread::available_parallelism().map_or(1, usize::from);
        let mut vacuumdb = self.command("vacuumdb");
        vacuumdb
            .args([
                "--all",
                "--analyze-only",
                "--jobs",
                &jobs.to_string(),
                "--username",
                superuser,
                "--host",
            ])
            .arg(&workspace.sockets)
            .env(
                "PGOPTIONS",
                "-c statement_timeout=0 -c default_transaction_read_only=off -c role=none",
            );
        output(&mut vacuumdb).map(drop)
    }

    /// Runs the new server for the duration of `work`.
    pub fn with_server<T>(&self, workspace: &Workspace, work: impl FnOnce() -> T) -> Result<T> {
        self.pg_ctl(workspace, "start")?;
        let outcome = work();
        self.pg_ctl(workspace, "stop").map(|()| outcome)
    }

    /// No client can reach the server, and it starts no subscription.
    fn pg_ctl(&self, workspace: &Workspace, action: &str) -> Result<()> {
        let log = workspace.temporary.join("import.log");
        let options = format!(
            "--options=-c listen_addresses= -c max_logical_replication_workers=0 -c autovacuum=off -k {}",
            workspace.sockets.display()
        );
        let mut pg_ctl = self.command("pg_ctl");
        pg_ctl.args([action, "--silent", IMPORT_TIMEOUT, &options]);
        pg_ctl
            .arg("--pgdata")
            .arg(&workspace.pgdata)
            .arg("--log")
            .arg(&log);
        output(&mut pg_ctl)
            .map(drop)
            .map_err(|error| anyhow!("{error:#}{}", quote(&log)))
    }
}

/// Runs a program and returns what it prints.
fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command
        .output()
        .with_context(|| format!("could not run {program}"))?;
    let [printed, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(
        output.status.success(),
        "{program} failed ({}):\n{printed}{errors}",
        output.status
    );
    Ok(printed.trim().to_owned())
}

/// Returns the end of a file, for an error message.
fn quote(file: &Path) -> String {
    let content = fs::read(file).unwrap_or_default();
    let content = String::from_utf8_lossy(&content);
    let lines: Vec<&str> = content.lines().collect();
    let end = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n");
    format!(
        "\n{} ends with:\n{end}",
        file.file_name().unwrap_or_default().display()
    )
}
