//! The few steps of the procedures in `sql/` that SQL cannot do. Only superusers may call them, except for the status.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use pgrx::iter::TableIterator;
use pgrx::pg_sys::Oid;
use pgrx::{PgSqlErrorCode, name, pg_extern};
use sites::{Answer, Request};

use super::state::{self, Mode, site, try_site};
use super::{connection, snapshots, transaction};
use crate::pg::report;
use crate::pg::sites::backend::{self, c_text};
use crate::pg::sites::checksum;

/// SQL declares it `pg_lsn`, which has the same datum.
type PgLsn = i64;

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn site_status() -> TableIterator<
    'static,
    (
        name!(state, &'static str),
        name!(applied, Option<PgLsn>),
        name!(problem, Option<String>),
    ),
> {
    let Some(site) = try_site().filter(|site| matches!(site.mode(), Mode::Site | Mode::Unknown)) else {
        return TableIterator::once(("plain", None, None));
    };
    let problem = Some(site.problem.get()).filter(|problem| !problem.is_empty());
    let state = match problem {
        _ if site.is_stopped.load(SeqCst) => "stopped",
        Some(_) => "disconnected",
        None if site.mode() == Mode::Site && site.has_caught_up.load(SeqCst) => "following",
        None => "starting",
    };
    TableIterator::once((state, Some(site.applied().0.cast_signed()), problem))
}

/// Runs a query in a journal, and returns its value. Both are in UTF-8.
#[pg_extern]
fn site_exchange(conninfo: &str, query: &[u8]) -> Vec<u8> {
    let deadline = state::deadline();
    let is_over = || Instant::now() >= deadline;
    let outcome = connection::connect(&c_text(conninfo.as_bytes()), false, &is_over)
        .and_then(|connection| connection::command(&connection, &c_text(query), false, &is_over));
    outcome.unwrap_or_else(|trouble| {
        let message = format!("the request to the journal has failed: {}", trouble.reason());
        report::error(
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            message,
            |report| report,
        )
    })
}

/// Keeps all other transactions from committing until this one ends.
#[pg_extern]
fn site_begin_switch(catches_up: bool) {
    site().known_mode();
    if backend::is_in_recovery() || !site().is_own_database() {
        let message =
            "only the database that pg_quorum.site_database names can be a site, and only on its writer";
        report::error(
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            message,
            |report| report,
        );
    }
    transaction::begin_switch();
    if catches_up {
        let deadline = state::deadline();
        snapshots::catch_up(&|| Instant::now() >= deadline).unwrap_or_else(|trouble| trouble.raise());
    }
}

#[pg_extern]
fn site_log_durably() {
    transaction::log_durably();
}

/// Makes all sites compute checksums, and returns the position at which they do.
#[pg_extern]
fn site_request_checksums() -> Option<PgLsn> {
    match connection::ask(&Request::Verify) {
        Answer::Accepted(position) => Some(position.0.cast_signed()),
        Answer::Refused(_) => None,
    }
}

#[pg_extern]
fn site_checksum(table: Oid) -> String {
    let (rows, sum) = checksum::checksum(table);
    format!("{rows}:{sum:016x}")
}

/// Returns the value of a query on a user's table. The planner may call the functions of its indexes.
#[pg_extern]
fn site_query_as_owner(table: Oid, query: &[u8]) -> Option<String> {
    let value = backend::run_as_owner(table, &c_text(query)).pop()?;
    Some(String::from_utf8_lossy(&value).into_owned())
}
