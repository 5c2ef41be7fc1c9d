//! PostgreSQL's own tests against a server: all scripts of a schedule of the source package, as `make
//! installcheck-parallel` and `make -C src/test/isolation installcheck` run them.

use std::fs;
use std::path::Path;
use std::process::Command;

use deployment::{PostgresSource, Server, capture, pg_isolation_regress, pg_regress};

/// The database in which the core regression tests run and leave their objects.
pub const CORE_REGRESSION_DATABASE: &str = "regression";

/// `REGRESS_OPTS` of src/test/regress/GNUmakefile.
const CONCURRENT_TESTS: &str = "--max-concurrent-tests=20";

/// One of PostgreSQL's test suites.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PostgresTests {
    /// src/test/regress, parallel schedule.
    CoreRegression,
    /// src/test/isolation.
    Isolation,
}

/// The result of a test run.
#[derive(Debug)]
pub struct Outcome {
    /// Scripts that ran.
    pub scripts: usize,
    /// Output and differences, if a script failed.
    pub failure: Option<String>,
}

impl PostgresTests {
    /// Runs all scripts against a running server. Everything that they read and write is in `directory`, which is
    /// created.
    ///
    /// # Panics
    /// If the source package is not prepared, or if the program cannot be started.
    pub fn run(self, server: &Server, directory: &Path) -> Outcome {
        self.run_as(server, directory, "postgres", &[])
    }

    /// Like [`PostgresTests::run`], as another superuser and with variables for libpq, such as `PGPASSWORD`.
    ///
    /// # Panics
    /// As for [`PostgresTests::run`].
    pub fn run_as(
        self,
        server: &Server,
        directory: &Path,
        user: &str,
        environment: &[(&str, &str)],
    ) -> Outcome {
        let source = PostgresSource::prepared(&server.binaries).expect("the server's source package");
        let (tests, schedule, database, program) = match self {
            PostgresTests::CoreRegression => (
                source.regress(),
                "parallel_schedule",
                CORE_REGRESSION_DATABASE,
                pg_regress(&server.binaries),
            ),
            PostgresTests::Isolation => (
                source.isolation(),
                "isolation_schedule",
                "isolation_regression", // a script names it
                pg_isolation_regress(&server.binaries),
            ),
        };
        // The server reads the tests' data files and libraries, and writes files. It must be able to reach them,
        // wherever the source is.
        let account = &server.account;
        account.create_dir(directory).expect("make the tests' directory");
        for (from, name) in [(tests, "input"), (source.libraries(), "libraries")] {
            let mut copy = Command::new("cp");
            capture(copy.arg("-r").arg(from).arg(directory.join(name))).expect("copy the tests");
        }
        let output_directory = directory.join("output");
        account
            .create_dir(&output_directory)
            .expect("make the output directory");
        let input = directory.join("input");
        // Scripts of another minor release come with their own psql.
        let clients = Some(directory.join("libraries"))
            .filter(|libraries| libraries.join("psql").exists())
            .unwrap_or_else(|| server.binaries.postgres.clone());
        let mut command = account.command(program.expect("find the test program"));
        command
            .current_dir(&output_directory)
            .arg(format!("--inputdir={}", input.display()))
            .arg(format!("--outputdir={}", output_directory.display()))
            .arg(format!("--bindir={}", clients.display()))
            .arg(format!("--dlpath={}", directory.join("libraries").display()))
            .arg(format!("--schedule={}", input.join(schedule).display()))
            .arg(format!("--port={}", server.port))
            .arg(format!("--dbname={database}"))
            .args(["--host=127.0.0.1", &format!("--user={user}")])
            .envs(environment.iter().copied());
        if self == PostgresTests::CoreRegression {
            command.arg(CONCURRENT_TESTS);
        }
        let output = command.output().expect("run the tests");
        let said = String::from_utf8_lossy(&output.stdout);
        let scripts = said.lines().filter(|line| line.ends_with(" ms")).count();
        let differences = || {
            let text = fs::read(output_directory.join("regression.diffs")).unwrap_or_default();
            String::from_utf8_lossy(&text).into_owned()
        };
        let failure = (!output.status.success()).then(|| {
            let errors = String::from_utf8_lossy(&output.stderr);
            format!("{said}\n{errors}\n{}", differences())
        });
        Outcome { scripts, failure }
    }

    /// Like [`PostgresTests::run`], but returns how many scripts ran.
    ///
    /// # Panics
    /// If a script fails.
    pub fn pass(self, server: &Server, directory: &Path) -> usize {
        let outcome = self.run(server, directory);
        if let Some(failure) = outcome.failure {
            panic!("{failure}");
        }
        assert!(outcome.scripts > 0, "{self:?} ran no script");
        outcome.scripts
    }
}
