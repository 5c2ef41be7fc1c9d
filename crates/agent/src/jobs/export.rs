//! Copies a database to another server, or dumps it. This compute runs on a copy that is deleted afterwards.

use anyhow::{Context, Result, ensure};
use api::{Awaited, Problem};

use super::dump_file::{DUMP, await_client};
use super::globals::{Properties, copy_roles};
use super::messages::Remote;
use super::programs::{Database, some_of};
use super::runner::Work;
use super::schema::OMISSIONS;
use super::source::{Facts, Table};

const SCHEMA: &str = "schema.dump";
const LOCALE: &str = "SELECT concat_ws(' ', pg_encoding_to_char(encoding), datcollate, to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale')
    FROM pg_database d WHERE datname = current_database()";

pub async fn run(work: &Work, dbname: &str, target: Option<&Remote>) -> Result<()> {
    let own = &work.local(dbname);
    let facts = Facts::of(work, own).await?;
    facts.note_omissions(work);
    let dropped = work
        .feed(
            &mut work.psql(own),
            b"SET client_min_messages = notice; DROP EXTENSION pg_quorum CASCADE;",
        )
        .await?;
    for line in String::from_utf8_lossy(&dropped.stderr).lines() {
        if let Some((_, object)) = line
            .split_once("drop cascades to ")
            .filter(|(_, rest)| !rest.ends_with(" other objects"))
        {
            work.note(format!(
                "The {object} needs the extension pg_quorum, and is not copied."
            ));
        }
    }
    if let Some(target) = target {
        return copy(work, (own, &facts), &work.remote(target)?).await;
    }
    work.progress("dumping the database");
    work.output(
        work.client("pg_dump", own)
            .args(OMISSIONS)
            .args(["--format=custom", "--file", DUMP]),
    )
    .await?;
    work.note("A dump has no roles: create them first, or use pg_restore --no-owner --no-acl.");
    await_client(work, Awaited::Download).await
}

async fn copy(work: &Work, (own, facts): (&Database, &Facts), target: &Database) -> Result<()> {
    work.progress("checking the target");
    let present = Facts::of(work, target).await.context("cannot read the target")?;
    let tables = some_of(
        present
            .tables
            .iter()
            .filter(|table| !table.is_of_extension)
            .map(Table::label),
    );
    ensure!(
        tables.is_empty(),
        Problem::conflict(format!(
            "the target's database {} is not empty: it has {tables}",
            present.name
        ))
    );
    let (ours, theirs) = (work.sql(own, LOCALE).await?, work.sql(target, LOCALE).await?);
    if ours != theirs {
        work.note(format!(
            "The target has the locale {theirs} instead of {ours}, so text may sort differently."
        ));
    }
    copy_roles(work, (own, facts), target).await?;
    work.progress("copying the data");
    let mut dump = work.client("pg_dump", own);
    dump.args(OMISSIONS).args(["--format=custom", "--compress=0"]);
    // So an export that ends early leaves no table.
    let mut restore = work.client("pg_restore", target);
    restore.args(OMISSIONS).arg("--single-transaction");
    if !present.is_superuser {
        restore.arg("--no-owner");
        work.note("The target's role is not a superuser, so it owns all objects there.");
    }
    work.pipe(work.spawn(&mut dump)?, restore).await?;
    work.output(dump.args(["--schema-only", "--file", SCHEMA]))
        .await?;
    Properties::of(work, SCHEMA, &present.name)
        .await?
        .apply(work, target)
        .await?;
    work.progress("collecting statistics");
    work.try_sql(target, b"ANALYZE;", "The statistics are incomplete")
        .await
}
