//! The life of databases under a supervisor, as their users see it through `quorumctl database` and the gateway.

mod commands;
mod forwarding;
mod imports;
mod long;
mod nodes;
mod operations;
mod sleep;
mod storage;
mod troubles;
mod undeletions;
mod workers;

use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::sql;

/// Runs a query in a new session.
fn value(uri: &str, query: &str) -> String {
    sql::value(&mut connect(uri), query)
}

/// Connects again until a writer answers, as an application does after a crash.
fn await_answer(service: &Service, uri: &str) {
    pg_quorum_tests::wait_for("an answer", pg_quorum_tests::service::TIMEOUT, || {
        service.try_psql(uri, "SELECT").is_ok()
    });
}
