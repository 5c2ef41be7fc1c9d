//! Keeps an imported database current by logical replication, and makes it equal to its source at the cutover.
//!
//! Slot, publication and subscription have one name. So has an empty table in the database `postgres` here, for as long as the
//! source may have the slot. The subscription's comment has all that a new compute needs to go on.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::{Awaited, Cutover, Problem};
use base64::prelude::{BASE64_STANDARD, Engine};
use operations::text::bytes;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::{Deserialize, Serialize};
use tokio::process::Child;
use tokio::time::sleep;
use types::PgMajor;

use super::messages::Remote;
use super::programs::{APPLICATION, Database, PASSWORD_FILE, some_of};
use super::runner::{DIRECTORY, Work};
use super::schema::OMISSIONS;
use super::source::{Facts, Table};
use crate::messages::APP;

/// How often to report the lag, and to check it during a cutover.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);
/// How long the replication may stand still before it counts as stuck.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to try to remove the slot.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);

const FAILS: &str = "a change of the source cannot be applied, as `quorumctl database logs` shows for the database …-next-…. Unless you can remove the cause, cancel the import and begin again";

pub struct Replication<'a> {
    pub work: &'a Work,
    pub source: &'a Database,
    pub slot: &'a str,
}

/// The source as of the snapshot.
#[derive(Serialize, Deserialize)]
pub struct Baseline {
    /// The lines of its schema's dump.
    schema: Vec<String>,
    followed: BTreeSet<String>,
}

fn followed(facts: &Facts) -> impl Iterator<Item = String> {
    facts
        .tables
        .iter()
        .filter(|table| table.can_follow)
        .map(Table::quoted)
}

impl Replication<'_> {
    async fn at_source(&self, script: String) -> Result<String> {
        self.work.sql(self.source, script).await
    }

    async fn here(&self, script: String) -> Result<String> {
        self.work.sql(&self.work.local(APP), script).await
    }

    pub async fn has_begun(&self) -> Result<bool> {
        let query = format!(
            "SELECT count(*) > 0 FROM pg_subscription WHERE subname = '{}'",
            self.slot
        );
        Ok(self.work.sql(&self.work.local("postgres"), query).await? == "t")
    }

    pub async fn check(&self) -> Result<()> {
        let identified = self
            .work
            .hold(
                &self.source.with_option("replication=database"),
                "IDENTIFY_SYSTEM;",
            )
            .await;
        identified
            .map(drop)
            .context("--follow needs a role that may replicate, and a connection that passes no pooler")
    }

    /// Returns the snapshot at which the slot begins, and the session that keeps it.
    pub async fn publish(&self, facts: &Facts) -> Result<(String, Child)> {
        let (slot, tables) = (
            self.slot,
            Vec::from_iter(followed(facts).map(|table| format!("ONLY {table}"))),
        );
        self.work
            .progress("creating a publication and a slot, which waits for the source's open transactions");
        self.work
            .sql(
                &self.work.local("postgres"),
                format!("CREATE TABLE IF NOT EXISTS public.{slot} ()"),
            )
            .await?;
        self.remove_from_source().await?;
        let tables = if tables.is_empty() {
            String::new()
        } else {
            format!("FOR TABLE {}", tables.join(", "))
        };
        self.at_source(format!(
            "SET lock_timeout = '1min'; CREATE PUBLICATION {slot} {tables}"
        ))
        .await?;
        let creation = format!("CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput EXPORT_SNAPSHOT;");
        let (row, session) = self
            .work
            .hold(&self.source.with_option("replication=database"), &creation)
            .await?;
        Ok((
            row.split('|')
                .nth(2)
                .context("the slot has no snapshot")?
                .to_owned(),
            session,
        ))
    }

    async fn schema(&self, snapshot: Option<&str>) -> Result<Vec<String>> {
        let mut dump = self.work.client("pg_dump", self.source);
        dump.arg("--schema-only")
            .args(OMISSIONS)
            .args(snapshot.map(|it| format!("--snapshot={it}")));
        let script = self.work.output(&mut dump).await?;
        let is_noise = |line: &str| {
            line.is_empty()
                || ["--", "\\restrict ", "\\unrestrict "]
                    .iter()
                    .any(|it| line.starts_with(it))
        };
        Ok(String::from_utf8_lossy(&script)
            .lines()
            .filter(|line| !is_noise(line))
            .map(str::to_owned)
            .collect())
    }

    pub async fn baseline(&self, facts: &Facts, snapshot: &str) -> Result<Baseline> {
        Ok(Baseline {
            schema: self.schema(Some(snapshot)).await?,
            followed: followed(facts).collect(),
        })
    }

    pub async fn subscribe(&self, baseline: &Baseline) -> Result<()> {
        // The server works in the data directory.
        let source = self
            .source
            .with_option(&format!("passfile=../{DIRECTORY}/{PASSWORD_FILE}"));
        let (slot, conninfo) = (self.slot, escape_literal(&source.conninfo));
        let owner = if self.work.status.spec().postgres >= PgMajor::V16 {
            ", run_as_owner = true"
        } else {
            ""
        };
        let comment = BASE64_STANDARD.encode(serde_json::to_vec(baseline)?);
        let script = format!(
            "BEGIN; DROP PUBLICATION IF EXISTS {slot};
             CREATE SUBSCRIPTION {slot} CONNECTION {conninfo} PUBLICATION {slot} WITH (create_slot = false, copy_data = false{owner});
             COMMENT ON SUBSCRIPTION {slot} IS '{comment}'; COMMIT;"
        );
        self.here(script).await.map(drop)
    }

    async fn load_baseline(&self) -> Result<Baseline> {
        let query = format!(
            "SELECT obj_description(oid, 'pg_subscription') FROM pg_subscription WHERE subname = '{}'",
            self.slot
        );
        Ok(serde_json::from_slice(
            &BASE64_STANDARD.decode(self.here(query).await?)?,
        )?)
    }

    /// Returns the position that this server has confirmed, and how far that is behind `end`. `None` if the slot is gone.
    async fn lag(&self, end: &str) -> Result<Option<(String, u64)>> {
        let query = format!(
            "SELECT confirmed_flush_lsn, greatest({end} - confirmed_flush_lsn, 0) FROM pg_replication_slots s
             WHERE slot_name = '{}' AND to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost'",
            self.slot
        );
        let row = self.at_source(query).await?;
        row.split_once('|')
            .map(|(position, lag)| Ok((position.to_owned(), lag.parse()?)))
            .transpose()
    }

    /// Returns how often the subscription's worker has failed.
    async fn errors(&self) -> Result<u64> {
        let query = "SELECT coalesce(sum(apply_error_count), 0) FROM pg_stat_subscription_stats";
        Ok(self.here(query.to_owned()).await?.parse()?)
    }

    /// Reports the lag. Fails when the replication can never go on, so that its slot does not fill the source's disk.
    pub async fn watch(&self) -> Result<()> {
        self.work.state.lock().awaits = Some(Awaited::Cutover);
        let (mut last, mut moved_at, mut checked_at) = (String::new(), Instant::now(), Instant::now());
        loop {
            match self.lag("pg_current_wal_lsn()").await {
                Err(error) => self
                    .work
                    .progress(format!("the source does not answer: {error:#}")),
                Ok(None) => bail!(Problem::conflict(
                    "the source has lost the replication slot: begin again"
                )),
                Ok(Some((position, lag))) => {
                    if lag == 0 || position != last {
                        (last, moved_at) = (position, Instant::now());
                    }
                    let is_stuck = moved_at.elapsed() >= STALL_TIMEOUT;
                    let remedy = if is_stuck {
                        "; it stands still, and the log of the database …-next-… may say why"
                    } else {
                        ""
                    };
                    self.work
                        .progress(format!("following the source, {} behind{remedy}", bytes(lag)));
                    if is_stuck && checked_at.elapsed() >= STALL_TIMEOUT {
                        checked_at = Instant::now();
                        if let Ok(now) = self.schema(None).await {
                            check_schema(&self.load_baseline().await?.schema, &now)?;
                        }
                    }
                }
            }
            sleep(WATCH_INTERVAL).await;
        }
    }

    /// Waits until all commits so far are here. Returns the end of the last one that has changed a followed table.
    async fn catch_up(&self) -> Result<String> {
        // Its commit also flushes those of sessions with `synchronous_commit = off`.
        let mark = format!(
            "SET synchronous_commit = local; SELECT pg_logical_emit_message(true, '{APPLICATION}', '')"
        );
        let end = format!("{}::pg_lsn", escape_literal(&self.at_source(mark).await?));
        let (mut last, mut moved_at, errors) = (String::new(), Instant::now(), self.errors().await?);
        loop {
            let (position, lag) = self
                .lag(&end)
                .await?
                .context("the source has lost the replication slot")?;
            if lag == 0 {
                return self
                    .here("SELECT max(remote_lsn) FROM pg_replication_origin_status".to_owned())
                    .await;
            }
            if position != last {
                (last, moved_at) = (position, Instant::now());
            }
            // One failure may be a lost connection.
            ensure!(
                moved_at.elapsed() < WATCH_INTERVAL || self.errors().await? < errors + 2,
                FAILS
            );
            ensure!(
                moved_at.elapsed() < 4 * STALL_TIMEOUT,
                "the replication stands still, {} behind",
                bytes(lag)
            );
            self.work.progress(format!("catching up, {} behind", bytes(lag)));
            sleep(POLL).await;
        }
    }

    async fn refuse_sessions(&self) -> Result<()> {
        let query = format!(
            "SELECT DISTINCT format('%s (%s)', usename, application_name) FROM pg_stat_activity
             WHERE datname = current_database() AND usename IS NOT NULL AND coalesce(backend_type, 'client backend') = 'client backend'
               AND pid <> pg_backend_pid() AND application_name !~ '^({APPLICATION}|quorum-agent)'"
        );
        let sessions = self.at_source(query).await?;
        ensure!(
            sessions.is_empty(),
            "the source still has sessions, whose later commits would be lost: {}. End them, or add --ignore-sessions",
            some_of(sessions.lines())
        );
        Ok(())
    }

    /// Copies sequences, large objects, and the tables that are not followed.
    async fn copy_rest(&self, facts: &Facts, baseline: &Baseline) -> Result<()> {
        self.work
            .progress("copying sequences, large objects and the tables that are not followed");
        let rest = facts
            .tables
            .iter()
            .filter(|it| !it.is_sequence && !baseline.followed.contains(&it.quoted()));
        let deletions =
            String::from_iter(rest.map(|it| format!("DELETE FROM ONLY {} {};\n", it.quoted(), it.condition)));
        // `\gexec` gives each large object a transaction, because each takes a lock.
        self.here(deletions + "SELECT format('DO $$BEGIN PERFORM lo_unlink(%s); END$$', oid) FROM pg_largeobject_metadata \\gexec\n").await?;
        let mut dump = self.work.client("pg_dump", self.source);
        dump.args(["--format=custom", "--compress=0", "--data-only"])
            .args(
                baseline
                    .followed
                    .iter()
                    .map(|table| format!("--exclude-table-data={table}")),
            );
        let mut restore = self.work.client("pg_restore", &self.work.local(APP));
        restore.arg("--exit-on-error");
        self.work.pipe(self.work.spawn(&mut dump)?, restore).await?;
        self.work.progress("refreshing materialized views");
        let refresh = "SELECT format('REFRESH MATERIALIZED VIEW %s', oid::regclass) FROM pg_class
                       WHERE relkind = 'm' AND relispopulated ORDER BY oid \\gexec\n";
        self.here(refresh.to_owned()).await.map(drop)
    }

    /// Compares the number of rows and a sum of their hashes.
    async fn compare(&self, facts: &Facts) -> Result<()> {
        self.work.progress("comparing the data");
        let tables = Vec::from_iter(facts.tables.iter().filter(|table| !table.is_sequence));
        let summary = |table: &&Table| {
            let row = format!(
                "ROW({})::text",
                Vec::from_iter(table.columns.iter().map(|it| escape_identifier(it))).join(", ")
            );
            let row = if facts.encoding == "SQL_ASCII" {
                row
            } else {
                format!("convert_to({row}, 'UTF8')")
            };
            let (name, condition) = (table.quoted(), &table.condition);
            format!(
                "SELECT count(*), sum(('x' || left(md5({row}), 16))::bit(64)::bigint) FROM ONLY {name} {condition};\n"
            )
        };
        // Before 12, more digits are not the shortest exact form.
        let digits = if facts.version >= 120_000 { 3 } else { 0 };
        let script = format!(
            "SET extra_float_digits = {digits};\n{}",
            String::from_iter(tables.iter().map(summary))
        );
        let (theirs, ours) = tokio::try_join!(self.at_source(script.clone()), self.here(script))?;
        let count = |row: &str| row.split('|').next().unwrap_or_default().to_owned();
        let rows = tables.iter().zip(theirs.lines().zip(ours.lines()));
        let different = some_of(rows.filter(|(_, (theirs, ours))| theirs != ours).map(
            |(table, (theirs, ours))| {
                format!(
                    "{} ({} rows there, {} here)",
                    table.label(),
                    count(theirs),
                    count(ours)
                )
            },
        ));
        ensure!(
            theirs == ours,
            "these tables differ from the source's, which may still be written to: {different}"
        );
        self.work
            .note(format!("All {} tables equal those of the source.", tables.len()));
        Ok(())
    }

    async fn remove_from_source(&self) -> Result<()> {
        let own = format!("FROM pg_replication_slots WHERE slot_name = '{}'", self.slot);
        let script = format!(
            "SELECT pg_terminate_backend(active_pid), pg_sleep(0.2) {own} AND active; SELECT pg_drop_replication_slot(slot_name) {own};
             SET lock_timeout = '5s'; DROP PUBLICATION IF EXISTS {};",
            self.slot
        );
        self.at_source(script).await.map(drop)
    }
}

/// Puts the first line of its statement before each indented line.
fn in_context(lines: &[String]) -> BTreeSet<String> {
    let mut statement = "";
    let described = lines.iter().map(|line| match line.strip_prefix("    ") {
        Some(part) => format!("{statement} … {}", part.trim_end_matches(',')),
        None => {
            statement = line.trim_end_matches(" (");
            statement.to_owned()
        }
    });
    described.collect()
}

fn check_schema(before: &[String], now: &[String]) -> Result<()> {
    let (old, new) = (in_context(before), in_context(now));
    let added = new.difference(&old).map(|line| format!("+ {line}"));
    let changes = some_of(added.chain(old.difference(&new).map(|line| format!("- {line}"))));
    let message = format!(
        "the source's schema has changed since the copy, and such changes are not replicated: {changes}"
    );
    ensure!(before == now, Problem::conflict(message));
    Ok(())
}

pub async fn cut_over(work: &Work, source: &Remote, slot: &str, options: Cutover) -> Result<()> {
    let source = &work.remote(source)?;
    let replication = Replication { work, source, slot };
    work.progress("checking the source's schema");
    let baseline = replication.load_baseline().await?;
    if !options.ignore_sessions {
        replication.refuse_sessions().await?;
    }
    let schema = replication.schema(None).await;
    check_schema(
        &baseline.schema,
        &schema.context("cannot read the source's schema, which may have changed since the copy")?,
    )?;
    let facts = Facts::of(work, source).await?;
    let last_commit = replication.catch_up().await?;
    replication.copy_rest(&facts, &baseline).await?;
    if !options.skip_comparison {
        replication.compare(&facts).await?;
    }
    ensure!(
        replication.catch_up().await? == last_commit,
        "the source was written to during the cutover: stop its clients"
    );
    if !options.ignore_sessions {
        replication.refuse_sessions().await?;
    }
    work.note("Commits at the source are no longer copied: keep its clients away from it.");
    Ok(())
}

pub async fn release(work: &Work, source: &Remote, slot: &str) -> Result<()> {
    let source = &work.remote(source)?;
    let (replication, began) = (Replication { work, source, slot }, Instant::now());
    let server = work.local("postgres");
    if work
        .sql(&server, format!("SELECT to_regclass('public.{slot}') IS NULL"))
        .await?
        == "t"
    {
        return Ok(());
    }
    work.progress("removing the slot and the publication from the source");
    if replication.has_begun().await? {
        let alter = format!("ALTER SUBSCRIPTION {slot}");
        replication
            .here(format!(
                "{alter} DISABLE; {alter} SET (slot_name = NONE); DROP SUBSCRIPTION {slot};"
            ))
            .await?;
    }
    while let Err(error) = replication.remove_from_source().await {
        if began.elapsed() >= RELEASE_TIMEOUT || format!("{error:#}").contains("authentication failed") {
            work.note(format!(
                "If the source has the slot {slot}, that keeps its WAL: drop it there, and the publication of the same name. {error:#}"
            ));
            break;
        }
        sleep(10 * POLL).await;
    }
    work.sql(&server, format!("DROP TABLE public.{slot}")).await?;
    Ok(std::fs::remove_file(super::runner::path(PASSWORD_FILE))?)
}
