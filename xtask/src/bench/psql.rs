//! SQL through psql, which is enough for the few values that the benchmarks need.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use deployment::{Server, capture};

use crate::report;

/// Rows that one step of [`write_wal`] changes.
const ROWS: u32 = 1_000_000;

/// Runs statements and returns what they print, without headers.
pub fn psql(server: &Server, statements: &str) -> Result<String> {
    psql_in(server, "postgres", statements)
}

/// Returns how long the statements take, including the connection.
pub fn seconds_of(server: &Server, statements: &str) -> Result<f64> {
    let started = Instant::now();
    psql(server, statements)?;
    Ok(started.elapsed().as_secs_f64())
}

/// Like [`psql`], in the given database.
pub fn psql_in(server: &Server, database: &str, statements: &str) -> Result<String> {
    let output = capture(psql_command(server, database).args(["--command", statements]))?;
    Ok(output.trim().to_owned())
}

/// Returns a query's only value as a number.
pub fn number(server: &Server, query: &str) -> Result<f64> {
    parse_number(query, &psql(server, query)?)
}

fn parse_number(query: &str, text: &str) -> Result<f64> {
    text.parse()
        .with_context(|| format!("{query} returned {text:?}, not a number"))
}

/// Returns a psql that prints bare values, and ends at the first error.
pub fn psql_command(server: &Server, database: &str) -> Command {
    let mut command = Command::new(server.binaries.postgres("psql"));
    command.args([
        "--no-psqlrc",
        "--quiet",
        "--tuples-only",
        "--no-align",
        "--set=ON_ERROR_STOP=1",
        "--dbname",
        &server.database_uri(database),
    ]);
    command
}

/// A session that stays open between statements, so that its process can be examined afterwards.
pub struct Session {
    psql: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Session {
    /// Returns when the session is connected.
    pub fn open(server: &Server) -> Result<Session> {
        let mut command = psql_command(server, "postgres");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut psql = command.spawn().context("start psql")?;
        let output = BufReader::new(psql.stdout.take().context("psql has no output")?).lines();
        let mut session = Session { psql, output };
        session.run("")?;
        Ok(session)
    }

    /// Runs statements, each in a transaction of its own unless they say otherwise. Returns what they print.
    pub fn run(&mut self, statements: &str) -> Result<String> {
        const END: &str = "end of the statements";
        let input = self.psql.stdin.as_mut().context("psql has no input")?;
        writeln!(input, "{statements};\n\\echo {END}")?;
        let mut printed = Vec::new();
        for line in &mut self.output {
            match line? {
                line if line == END => return Ok(printed.join("\n")),
                line => printed.push(line),
            }
        }
        bail!("psql has ended in {statements:?}")
    }

    /// Returns a query's only value as a number.
    pub fn number(&mut self, query: &str) -> Result<f64> {
        parse_number(query, &self.run(query)?)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // This closes psql's input first. An error has been reported by the statement that met it.
        let _ = self.psql.wait();
    }
}

/// Runs `pgbench -i`, then a checkpoint.
pub fn fill(server: &Server, scale: u32) -> Result<()> {
    let mut command = Command::new(server.binaries.postgres("pgbench"));
    command.args([
        "--initialize",
        "--quiet",
        "--scale",
        &scale.to_string(),
        &server.uri(),
    ]);
    capture(&mut command)?;
    psql(server, "CHECKPOINT").map(drop)
}

/// The results of a pgbench run.
pub struct Run {
    pub transactions: f64,
    pub tps: f64,
}

/// Runs TPC-B with prepared statements.
pub fn pgbench(server: &Server, clients: u32, seconds: u32) -> Result<Run> {
    script(server, "tpcb-like", clients, seconds)
}

/// Runs transactions of one lookup by primary key, with prepared statements.
pub fn select_only(server: &Server, clients: u32, seconds: u32) -> Result<Run> {
    script(server, "select-only", clients, seconds)
}

/// A line of pgbench's log.
pub struct Transaction {
    pub latency_ms: f64,
    pub ended: SystemTime,
}

impl Transaction {
    fn parse(line: &str) -> Option<Transaction> {
        let field = |index| line.split(' ').nth(index)?.parse::<u64>().ok();
        Some(Transaction {
            latency_ms: field(2)? as f64 / 1000.0,
            ended: SystemTime::UNIX_EPOCH + Duration::from_secs(field(4)?) + Duration::from_micros(field(5)?),
        })
    }
}

/// Like [`transactions`], for their latencies alone.
pub fn latencies_ms(server: &Server, command: &mut Command, logs: &Path) -> Result<Vec<f64>> {
    let transactions = transactions(server, command, logs)?;
    Ok(transactions
        .iter()
        .map(|transaction| transaction.latency_ms)
        .collect())
}

/// Runs a [`pgbench_command`], and returns its transactions. Its log is kept in `logs` meanwhile.
pub fn transactions(server: &Server, command: &mut Command, logs: &Path) -> Result<Vec<Transaction>> {
    logged(server, command, logs, |command| capture(command).map(drop))
}

/// Like [`transactions`], for a command that `run` starts and waits for.
pub fn logged(
    server: &Server,
    command: &mut Command,
    logs: &Path,
    run: impl FnOnce(&mut Command) -> Result<()>,
) -> Result<Vec<Transaction>> {
    logged_at(&server.uri(), command, logs, run)
}

/// Like [`logged`], at a URI.
pub fn logged_at(
    uri: &str,
    command: &mut Command,
    logs: &Path,
    run: impl FnOnce(&mut Command) -> Result<()>,
) -> Result<Vec<Transaction>> {
    const PREFIX: &str = "latency";
    command
        .arg("--log")
        .arg(format!("--log-prefix={}", logs.join(PREFIX).display()))
        .arg(uri);
    run(command)?;
    let mut transactions = Vec::new();
    for entry in fs::read_dir(logs)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            for line in fs::read_to_string(entry.path())?.lines() {
                transactions.push(Transaction::parse(line).context("an invalid line in pgbench's log")?);
            }
            fs::remove_file(entry.path())?;
        }
    }
    Ok(transactions)
}

/// Returns a pgbench command with prepared statements, to which the caller adds a script and a server.
pub fn pgbench_command(server: &Server, clients: u32, seconds: u32) -> Command {
    let mut command = Command::new(server.binaries.postgres("pgbench"));
    command.args([
        "--no-vacuum",
        "--protocol=prepared",
        "--client",
        &clients.to_string(),
        "--jobs",
        &clients.min(2).to_string(),
        "--time",
        &seconds.to_string(),
    ]);
    command
}

/// Runs one of pgbench's built-in scripts, with prepared statements.
pub fn script(server: &Server, builtin: &str, clients: u32, seconds: u32) -> Result<Run> {
    script_at(server, &server.uri(), builtin, clients, seconds)
}

/// Like [`script`], with the server's pgbench at another URI.
pub fn script_at(server: &Server, uri: &str, builtin: &str, clients: u32, seconds: u32) -> Result<Run> {
    let mut command = pgbench_command(server, clients, seconds);
    measure(command.args(["--builtin", builtin, uri]), clients, seconds)
}

/// Runs a command from [`pgbench_command`] with these numbers.
pub fn measure(command: &mut Command, clients: u32, seconds: u32) -> Result<Run> {
    let text = capture(command)?;
    let after = |label: &str| {
        let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
        rest.split_whitespace()
            .next()?
            .split('/')
            .next()?
            .parse::<f64>()
            .ok()
    };
    let transactions =
        after("number of transactions actually processed: ").context("pgbench printed no count")?;
    ensure!(
        transactions > 0.0,
        "pgbench has run no transaction in {seconds} s, which include connecting {clients} clients; raise --seconds"
    );
    Ok(Run {
        transactions,
        tps: after("tps = ").context("pgbench printed no tps")?,
    })
}

/// Runs small transactions, bulk loads and updates of all rows until `megabytes` of WAL are written. Returns the bytes
/// written.
pub fn write_wal(server: &Server, megabytes: f64) -> Result<f64> {
    let position = || number(server, "SELECT pg_current_wal_lsn() - '0/0'");
    let begin = position()?;
    let statements = [
        format!(
            "DROP TABLE IF EXISTS bulk; CREATE TABLE bulk AS SELECT g AS id, md5(g::text) AS a, 0 AS b \
             FROM generate_series(1, {ROWS}) g; ALTER TABLE bulk ADD PRIMARY KEY (id); CREATE INDEX ON bulk (a)"
        ),
        "UPDATE bulk SET b = b + 1 WHERE id % 2 = 0".to_owned(),
        "UPDATE pgbench_accounts SET abalance = abalance + 1".to_owned(),
        "DELETE FROM bulk WHERE id % 3 = 0; VACUUM bulk; VACUUM pgbench_accounts".to_owned(),
    ];
    let mut told = 0.0;
    for statement in statements.iter().cycle() {
        for part in statement.split("; ") {
            psql(server, part)?;
        }
        pgbench(server, 4, 1)?;
        let written = position()? - begin;
        if written / 1e6 - told >= 1000.0 {
            told = written / 1e6;
            report::detail(&format!("{told:.0} of {megabytes:.0} MB of WAL written"));
        }
        if written / 1e6 >= megabytes {
            return Ok(written);
        }
    }
    Ok(0.0)
}
