//! `quorum.orphans()` and `quorum.drop_orphans()`.

#![allow(clippy::type_complexity)] // rows of named columns

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::io;

use pgrx::iter::TableIterator;
use pgrx::pg_sys::Oid;
use pgrx::{PgSqlErrorCode, name, pg_extern};
use types::{DatabaseKey, RelFileNode};

use crate::link::pacing::full_storage;
use crate::local::orphans::{databases, drop_databases, relations};
use crate::pg::report;
use crate::pg::storage::owners;

#[pg_extern]
fn orphans() -> TableIterator<
    'static,
    (
        name!(kind, &'static str),
        name!(tablespace, Oid),
        name!(database, Oid),
        name!(filenode, Option<Oid>),
        name!(bytes, i64),
    ),
> {
    check_session(c"quorum.orphans()", false);
    rows(or_error(relations(false)), or_error(databases()))
}

#[pg_extern]
fn drop_orphans() -> TableIterator<
    'static,
    (
        name!(kind, &'static str),
        name!(tablespace, Oid),
        name!(database, Oid),
        name!(filenode, Option<Oid>),
        name!(bytes, i64),
    ),
> {
    check_session(c"quorum.drop_orphans()", true);
    let mut relations = or_error(relations(true));
    relations.keys().copied().for_each(owners::drop_at_commit);
    relations.retain(|_, bytes| *bytes > 0);
    full_storage::note_drop();
    rows(relations, or_error(drop_databases()))
}

fn check_session(function: &CStr, is_writing: bool) {
    if owners::check_session(function, is_writing) {
        report::error(
            PgSqlErrorCode::ERRCODE_ACTIVE_SQL_TRANSACTION,
            format!(
                "cannot execute {} in a transaction that has written",
                function.to_string_lossy()
            ),
            |report| report.set_detail("Files that the transaction has dropped would look like orphans."),
        );
    }
}

fn or_error<T>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        report::error(
            PgSqlErrorCode::ERRCODE_IO_ERROR,
            format!("could not access the directories of databases: {error}"),
            |report| report,
        )
    })
}

fn rows(
    relations: BTreeMap<RelFileNode, u64>,
    databases: BTreeMap<DatabaseKey, u64>,
) -> TableIterator<'static, (&'static str, Oid, Oid, Option<Oid>, i64)> {
    let relations = relations.into_iter().map(|(file, bytes)| {
        (
            "relation",
            file.spc.into(),
            file.db.into(),
            Some(file.rel.into()),
            bytes.cast_signed(),
        )
    });
    let databases = databases.into_iter().map(|(key, bytes)| {
        (
            "database",
            key.spc.into(),
            key.db.into(),
            None,
            bytes.cast_signed(),
        )
    });
    TableIterator::new(relations.chain(databases))
}
