//! Loads an uploaded dump: an archive or a script of `pg_dump`, or a script of `pg_dumpall`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::process::Output;

use anyhow::{Result, bail, ensure};
use api::{Awaited, Problem};
use postgres_protocol::escape::escape_identifier;

use super::dump_file::{DUMP, await_client};
use super::globals::{Properties, create_app, restore_rights};
use super::messages::ImportOptions;
use super::programs::{check, errors, some_of};
use super::runner::{DIRECTORY, Work, path};
use super::schema::{Archive, with_size};
use super::source::Facts;
use crate::messages::APP;

/// How much to read at each end of a dump to tell its format, and whether it is whole.
const PEEK_BYTES: u64 = 1024;
/// A statement names only its first missing role, so it may take several passes to find all.
const MAX_PASSES: usize = 10;

pub async fn run(work: &Work, options: &ImportOptions) -> Result<()> {
    await_client(work, Awaited::Upload).await?;
    if peek()?.0.starts_with(&[0x1f, 0x8b]) {
        work.progress("unpacking the dump");
        std::fs::rename(path(DUMP), path(DUMP).with_extension("gz"))?;
        let mut gzip = tokio::process::Command::new("gzip");
        check(
            "gzip",
            gzip.current_dir(DIRECTORY)
                .args(["-d", DUMP])
                .kill_on_drop(true)
                .output()
                .await?,
        )?;
    }
    let (head, tail) = peek()?;
    let is_tar = head.get(257..262) == Some(b"ustar");
    if is_tar || head.starts_with(b"PGDMP") {
        load_archive(work, options, !is_tar).await?;
    } else {
        let [head, tail] = [head, tail].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let refusal = match () {
            () if head.trim().is_empty() || head.contains('\0') => {
                Some("expected SQL, or a custom or tar archive of pg_dump, perhaps in gzip")
            }
            () if head.contains("-- PostgreSQL database") && !tail.contains(" dump complete") => {
                Some("its end is missing")
            }
            () if !options.exclude_extensions.is_empty() => {
                Some("--exclude-extension needs an archive, not SQL")
            }
            () => None,
        };
        if let Some(refusal) = refusal {
            bail!(Problem::invalid(format!("invalid dump: {refusal}")));
        }
        load_script(work).await?;
    }
    std::fs::remove_file(path(DUMP))?;
    restore_rights(work).await?;
    let others = Facts::of(work, &work.local(APP)).await?.other_databases;
    if !others.is_empty() {
        work.note(format!(
            "The dump has created these databases, which you reach by their names in the URI: {}.",
            some_of(&others)
        ));
    }
    for database in others.iter().map(String::as_str).chain([APP, "postgres"]) {
        work.analyze(database).await?;
    }
    Ok(())
}

fn peek() -> Result<(Vec<u8>, Vec<u8>)> {
    let (mut file, mut head, mut tail) = (File::open(path(DUMP))?, Vec::new(), Vec::new());
    file.by_ref().take(PEEK_BYTES).read_to_end(&mut head)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(PEEK_BYTES)))?;
    file.read_to_end(&mut tail)?;
    Ok((head, tail))
}

/// Creates the roles that a run has missed. Returns whether there were any.
async fn create_missing_roles(work: &Work, output: &Output) -> Result<bool> {
    let errors = errors(output);
    let missing = errors
        .iter()
        .filter_map(|error| error.strip_prefix("role \"")?.strip_suffix("\" does not exist"));
    let missing = BTreeSet::from_iter(missing);
    if missing.is_empty() {
        return Ok(false);
    }
    let script = String::from_iter(
        missing
            .iter()
            .map(|role| format!("CREATE ROLE {};\n", escape_identifier(role))),
    );
    work.sql(&work.local("postgres"), script).await?;
    work.note(format!(
        "The dump names roles that it does not define. They exist now, but cannot log in: {}.",
        some_of(missing)
    ));
    Ok(true)
}

async fn load_archive(work: &Work, options: &ImportOptions, is_parallel: bool) -> Result<()> {
    let (archive, properties) = (
        Archive::open(work, DUMP, options).await?,
        Properties::of(work, DUMP, APP).await?,
    );
    let model = Some(&properties).filter(|_| !options.has_own_locale);
    work.progress("trying the schema");
    for _ in 0..MAX_PASSES {
        create_app(work, model).await?;
        let output = work
            .spawn(archive.command().arg("--schema-only"))?
            .wait_with_output()
            .await?;
        if !create_missing_roles(work, &output).await? {
            check("pg_restore", output)?;
            break;
        }
    }
    if !options.only_check {
        create_app(work, model).await?;
        archive.restore("pre-data", "creating the tables", false).await?;
        with_size(work, "", archive.restore("data", "copying the data", is_parallel)).await?;
        archive
            .restore("post-data", "creating indexes and constraints", is_parallel)
            .await?;
    }
    properties.apply(work, &work.local("postgres")).await
}

async fn load_script(work: &Work) -> Result<()> {
    for _ in 0..MAX_PASSES {
        work.progress("running the dump");
        for database in Facts::of(work, &work.local("postgres")).await?.other_databases {
            work.sql(
                &work.local("postgres"),
                format!("DROP DATABASE {} WITH (FORCE)", escape_identifier(&database)),
            )
            .await?;
        }
        create_app(work, None).await?;
        let mut psql = work.psql(&work.local(APP));
        // A script may rely on triggers and foreign keys.
        psql.args([
            "--output=/dev/null",
            "--command=SET session_replication_role = origin",
            "--file",
            DUMP,
        ]);
        let output = work.spawn(&mut psql)?.wait_with_output().await?;
        if !create_missing_roles(work, &output).await? {
            let failures = some_of(errors(&output).into_iter().filter(|error| !is_harmless(error)));
            ensure!(
                failures.is_empty(),
                Problem::conflict(format!("the dump has failed: {failures}"))
            );
            return check("psql", output).map(drop);
        }
    }
    bail!(Problem::conflict(
        "the dump names too many roles that it does not define: use pg_dump --no-owner --no-acl"
    ))
}

/// Whether an error only says that this cluster is not new, or not of the version of `pg_dump`.
fn is_harmless(error: &str) -> bool {
    let is_of_role = error.starts_with("role \"")
        && [" already exists", " that can log in"]
            .iter()
            .any(|end| error.ends_with(end));
    let others = [
        "database \"app\" already exists",
        "permission denied to alter role",
        "unrecognized configuration parameter \"transaction_timeout\"",
    ];
    is_of_role || others.contains(&error)
}
