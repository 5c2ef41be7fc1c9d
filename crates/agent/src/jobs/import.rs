//! Copies a database of another server, all as of one snapshot.
//!
//! ```text
//! check ─▶ snapshot ─▶ roles ─▶ tables ─▶ rows ─▶ indexes ─▶ statistics ─▶ with a slot: subscribe, and watch
//! ```

use anyhow::{Context, Result};
use operations::text::bytes;

use super::globals::{Properties, copy_roles, create_app};
use super::messages::{ImportOptions, Remote};
use super::replication::Replication;
use super::runner::Work;
use super::schema::{Archive, OMISSIONS, with_size};
use super::source::Facts;
use crate::messages::APP;

const SCHEMA: &str = "schema.dump";

pub async fn run(work: &Work, source: &Remote, slot: Option<&str>, options: &ImportOptions) -> Result<()> {
    let source = &work.remote(source)?;
    let replication = slot.map(|slot| Replication { work, source, slot });
    if let Some(replication) = &replication
        && replication.has_begun().await?
    {
        return replication.watch().await;
    }
    work.progress("checking the source");
    let facts = Facts::of(work, source).await.context("cannot read the source")?;
    facts.check(work, slot.is_some(), options).await?;
    if let Some(replication) = &replication {
        replication.check().await?;
    }
    let replication = replication.filter(|_| !options.only_check);
    let (snapshot, session) = match &replication {
        Some(replication) => replication.publish(&facts).await?,
        None => {
            work.hold(
                source,
                "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT pg_export_snapshot();",
            )
            .await?
        }
    };
    let taken_at = jiff::Timestamp::now().strftime("%F %T UTC").to_string();
    let dump = |flags: &[&str]| {
        let mut dump = work.client("pg_dump", source);
        dump.args(["--format=custom", "--compress=0", "--snapshot", &snapshot])
            .args(OMISSIONS)
            .args(flags);
        dump
    };
    // It begins now to take its locks, because a table that is rewritten later would look empty in the snapshot.
    let rows = (!options.only_check)
        .then(|| work.spawn(&mut dump(&["--section=data"])))
        .transpose()?;
    work.progress("reading the schema");
    work.output(&mut dump(&[
        "--section=pre-data",
        "--section=post-data",
        "--file",
        SCHEMA,
    ]))
    .await?;
    let baseline = match &replication {
        Some(replication) => Some(replication.baseline(&facts, &snapshot).await?),
        None => None,
    };
    copy_roles(work, (source, &facts), &work.local("postgres")).await?;
    let properties = Properties::of(work, SCHEMA, APP).await?;
    create_app(work, Some(&properties).filter(|_| !options.has_own_locale)).await?;
    let archive = Archive::open(work, SCHEMA, options).await?;
    archive.restore("pre-data", "creating the tables", false).await?;
    if let Some(rows) = rows {
        let mut restore = work.client("pg_restore", &work.local(APP));
        restore.arg("--exit-on-error");
        with_size(
            work,
            &format!(" of at most {}", bytes(facts.bytes)),
            work.pipe(rows, restore),
        )
        .await?;
    }
    drop(session);
    archive
        .restore("post-data", "creating indexes and constraints", true)
        .await?;
    properties.apply(work, &work.local("postgres")).await?;
    if options.only_check {
        work.note(format!(
            "The source's database {} has {}, and its schema can move.",
            facts.name,
            bytes(facts.bytes)
        ));
        return Ok(());
    }
    work.analyze(APP).await?;
    let Some((replication, baseline)) = replication.zip(baseline) else {
        work.note(format!(
            "The data is that of {taken_at}. Later commits at the source are not copied."
        ));
        return Ok(());
    };
    replication.subscribe(&baseline).await?;
    replication.watch().await
}
