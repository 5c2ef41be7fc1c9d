//! Third-party extensions: their data is the same as on a stock server, even when all of its pages come from storage.
//!
//! `tests/extensions/NAME.sql` creates tables and indexes with the extension NAME. The queries after the line `--
//! check` read them. A stock server and a compute both run the file and must give the same answers: immediately,
//! without local pages, and after the machine has burned down. Both also run the extension's own regression tests.
//! The result is written to `docs/reference/extensions.md`.

mod own_tests;

use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, capture, workspace_root};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::sql;
use postgres::{Client, SimpleQueryMessage};

/// Extensions that a server must load when it starts.
const PRELOADED: [&str; 3] = ["pg_cron", "pglogical", "pgaudit"];
/// The same for the extensions' own tests, which have hung beside pglogical, also on a stock server.
const PRELOADED_FOR_OWN_TESTS: [&str; 2] = ["pg_cron", "pgaudit"];

struct Extension {
    name: String,
    /// Statements, and command lines of programs after `-- run `.
    load: Vec<String>,
    checks: Vec<String>,
}

fn extensions() -> Vec<Extension> {
    let directory = workspace_root().join("tests/extensions");
    let mut extensions: Vec<Extension> = fs::read_dir(directory)
        .expect("read tests/extensions")
        .map(|entry| {
            let path = entry.expect("an entry").path();
            let text = fs::read_to_string(&path).expect("read the file");
            let (load, checks) = text.split_once("-- check\n").expect("a line \"-- check\"");
            let lines = |text: &str| text.lines().map(str::to_owned).collect();
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            Extension {
                name,
                load: lines(load),
                checks: lines(checks),
            }
        })
        .collect();
    extensions.sort_by(|one, other| one.name.cmp(&other.name));
    extensions
}

impl Extension {
    /// Returns the extension's database. The scheduler `pg_cron` works in only one.
    fn database(&self) -> &str {
        if self.name == "pg_cron" {
            "postgres"
        } else {
            &self.name
        }
    }

    /// Creates the extension and its data.
    fn load(&self, server: &Server) -> Result<(), String> {
        if self.database() != "postgres" {
            let make = format!("CREATE DATABASE {}", self.database());
            sql::execute(&mut sql::connect(&server.uri()), &make);
        }
        let mut client = sql::connect(&server.database_uri(self.database()));
        run(&mut client, &format!("CREATE EXTENSION {} CASCADE", self.name))?;
        for line in &self.load {
            match line.strip_prefix("-- run ") {
                Some(words) => self.run_program(server, words)?,
                None => drop(run(&mut client, line)?),
            }
        }
        Ok(())
    }

    fn run_program(&self, server: &Server, words: &str) -> Result<(), String> {
        let mut words = words.split(' ');
        let program = server.binaries.postgres(words.next().unwrap_or_default());
        let mut command = server.account.command(program);
        command
            .args(words)
            .args([
                "--host=127.0.0.1",
                "--username=postgres",
                "--dbname",
                self.database(),
            ])
            .arg(format!("--port={}", server.port));
        capture(&mut command)
            .map(drop)
            .map_err(|error| format!("{error:#}"))
    }

    fn answers(&self, server: &Server) -> Result<Vec<String>, String> {
        let mut client = sql::connect(&server.database_uri(self.database()));
        run(&mut client, "SET enable_seqscan = off")?;
        self.checks.iter().map(|query| run(&mut client, query)).collect()
    }

    fn version(&self, server: &Server) -> Option<String> {
        let query = format!(
            "SELECT default_version FROM pg_available_extensions WHERE name = '{}'",
            self.name
        );
        let version = run(&mut sql::connect(&server.uri()), &query).ok()?;
        Some(version.trim().to_owned()).filter(|version| !version.is_empty())
    }
}

/// Runs a statement. Returns all rows as text, or the server's message.
fn run(client: &mut Client, statement: &str) -> Result<String, String> {
    let messages = client.simple_query(statement).map_err(|error| {
        error
            .as_db_error()
            .map_or_else(|| error.to_string(), |error| error.message().to_owned())
    })?;
    let mut text = String::new();
    for message in messages {
        if let SimpleQueryMessage::Row(row) = message {
            let values: Vec<&str> = (0..row.len())
                .map(|column| row.get(column).unwrap_or(""))
                .collect();
            let _ = writeln!(text, "{}", values.join("|"));
        }
    }
    Ok(text)
}

fn preloaded(server: &Server, first: &str, others: &[&str]) -> Settings {
    let directory = server.binaries.pg_config("--pkglibdir").expect("pg_config");
    let is_installed = |name: &&&str| directory.join(format!("{name}.so")).exists();
    let others = others.iter().filter(is_installed).copied();
    let names: Vec<&str> = [first]
        .into_iter()
        .filter(|name| !name.is_empty())
        .chain(others)
        .collect();
    Settings::default()
        .with("shared_preload_libraries", names.join(","))
        .with("wal_level", "logical")
}

/// One extension's results.
struct Row {
    extension: Extension,
    version: Option<String>,
    /// The answers of a stock server, or the reason why there are none.
    expected: Result<Vec<String>, String>,
    /// Which of the extension's own tests pass on a stock server. `None` without its source.
    own_tests: Option<Vec<bool>>,
    /// The first difference.
    difference: Option<String>,
}

impl Row {
    /// Compares the answers, unless a difference was found before or the stock server has none.
    fn compare(&mut self, server: &Server, when: &str) {
        let Ok(expected) = &self.expected else { return };
        if self.difference.is_some() {
            return;
        }
        let found = self.extension.answers(server);
        if found.as_ref() != Ok(expected) {
            self.difference = Some(format!("{when}: {found:?}, not {expected:?}"));
        }
    }

    /// Runs the extension's own tests. Each one that passes on a stock server must pass.
    fn compare_own_tests(&mut self, server: &Server) {
        let Some(expected) = &self.own_tests else { return };
        let found = own_tests::run(server, &self.extension.name).unwrap_or_default();
        let fails = |index: &usize| expected[*index] && found.get(*index) != Some(&true);
        if let Some(index) = (0..expected.len()).find(fails) {
            self.difference
                .get_or_insert(format!("in script {} of its own tests", index + 1));
        }
    }

    fn own_tests_result(&self) -> String {
        match &self.own_tests {
            None if self.expected.is_ok() => "no source".to_owned(),
            Some(scripts) if !scripts.is_empty() => {
                format!(
                    "{} of {}",
                    scripts.iter().filter(|passed| **passed).count(),
                    scripts.len()
                )
            }
            _ => "-".to_owned(),
        }
    }

    fn result(&self) -> String {
        match (&self.version, &self.expected, &self.difference) {
            (None, ..) => "not installed".to_owned(),
            (_, Err(reason), None) => format!("no stock server has it either: {reason}"),
            (_, _, Some(difference)) => format!("**differs** {difference}"),
            (_, Ok(_), None) => "as on a stock server".to_owned(),
        }
    }
}

fn ask_stock_server(cluster: &Cluster, stock: &Server) -> Vec<Row> {
    stock.initdb(&[]).expect("initdb");
    stock.trust_loopback().expect("write pg_hba.conf");
    let settings =
        Settings::local(stock.port, &cluster.layout.sockets()).and(&preloaded(stock, "", &PRELOADED));
    stock.configure(&settings).expect("write postgresql.conf");
    stock.start().unwrap_or_else(|error| panic!("{error:#}"));
    let ask = |extension: Extension| {
        let version = extension.version(stock);
        let expected = match version {
            None => Err("not installed".to_owned()),
            Some(_) => extension.load(stock).and_then(|()| extension.answers(stock)),
        };
        Row {
            own_tests: None,
            extension,
            version,
            expected,
            difference: None,
        }
    };
    let mut rows: Vec<Row> = extensions().into_iter().map(ask).collect();
    stock.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let settings = preloaded(stock, "", &PRELOADED_FOR_OWN_TESTS);
    stock.configure(&settings).expect("write postgresql.conf");
    stock.start().unwrap_or_else(|error| panic!("{error:#}"));
    for row in rows.iter_mut().filter(|row| row.expected.is_ok()) {
        row.own_tests = own_tests::run(stock, &row.extension.name);
    }
    stock.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
    rows
}

#[test]
fn what_extensions_keep_is_what_a_stock_server_keeps() {
    let plan = Plan {
        time_limit: Some(Duration::from_hours(3)),
        ..Plan::default()
    };
    let mut cluster = Cluster::nodes_only("extensions", plan);
    let stock = Server {
        pgdata: cluster.layout.compute("stock"),
        log: cluster.layout.compute_log("stock"),
        ..cluster.server.clone()
    };
    let mut rows = ask_stock_server(&cluster, &stock);
    cluster.make_cluster();
    let settings = preloaded(&cluster.server, "pg_quorum", &PRELOADED);
    cluster
        .server
        .configure(&settings)
        .expect("write postgresql.conf");
    cluster.start_server();
    for row in rows.iter_mut().filter(|row| row.expected.is_ok()) {
        row.difference = row.extension.load(&cluster.server).err();
        row.compare(&cluster.server, "immediately");
    }
    cluster.restart_without_cache();
    rows.iter_mut()
        .for_each(|row| row.compare(&cluster.server, "without local pages"));
    cluster.burn_compute();
    cluster.create_compute();
    cluster
        .server
        .configure(&settings)
        .expect("write postgresql.conf");
    cluster.start_server();
    rows.iter_mut()
        .for_each(|row| row.compare(&cluster.server, "on a new machine"));
    check_everything(&cluster.server);
    let tiny = preloaded(&cluster.server, "pg_quorum", &PRELOADED_FOR_OWN_TESTS)
        .with("shared_buffers", "4MB")
        .with("pg_quorum.cache_size", "8MB");
    cluster.server.configure(&tiny).expect("write postgresql.conf");
    cluster.restart_without_cache();
    rows.iter_mut()
        .for_each(|row| row.compare_own_tests(&cluster.server));
    let version = sql::value(&mut cluster.connect(), "SHOW server_version");
    let version = version.split(' ').next().expect("a number");
    let table = table(&rows, version);
    println!("{table}");
    let path = workspace_root().join("docs/reference/extensions.md");
    fs::create_dir_all(path.parent().expect("a parent")).expect("make docs/");
    fs::write(&path, &table).expect("write docs/reference/extensions.md");
    assert!(rows.iter().all(|row| row.difference.is_none()), "{table}");
    let has_own_tests = |row: &Row| {
        row.own_tests
            .as_ref()
            .is_some_and(|scripts| scripts.contains(&true))
    };
    assert!(
        rows.iter().any(has_own_tests),
        "make installcheck has run nothing"
    );
    let has_run = |row: &Row| row.extension.name == "rum" && row.expected.is_ok();
    assert!(
        rows.iter().any(has_run),
        "RUM is missing, the only one that logs new pages as deltas"
    );
}

fn table(rows: &[Row], server: &str) -> String {
    let mut text = format!(
        "# Extensions\n\n\
         `cargo xtask test extensions` writes this page. This run used PostgreSQL {server}. It creates data with each extension\n\
         (`tests/extensions`), and compares the answers of a compute with those of a stock server: immediately, without local pages,\n\
         and on a new machine.\n\n\
         If there is a source, from Debian or in `target/extension-source/NAME`, both servers also run the extension's own regression\n\
         tests, the compute with a tiny cache. The last column counts the scripts that pass on the stock server. Each of them must pass\n\
         on the compute, too.\n\n\
         | extension | version | result | own tests |\n| --- | --- | --- | --- |\n"
    );
    for row in rows {
        let version = row.version.as_deref().unwrap_or("-");
        let _ = writeln!(
            text,
            "| {} | {version} | {} | {} |",
            row.extension.name,
            row.result(),
            row.own_tests_result()
        );
    }
    text.push_str(
        "\nThese extensions are refused by name, because they keep data in files of their own or write the files of tables directly:\n\
         `cstore_fdw`, `pg_bulkload`, `pgroonga`, `vectors` (pgvecto.rs). Extensions with a WAL resource manager of their own are\n\
         refused, too.\n",
    );
    text
}
