//! Comparing a replica with its writer. All functions panic if a statement fails.

use std::time::Duration;

use deployment::Server;
use postgres::{Client, NoTls};

use crate::{sql, wait_for};

const CONFLICT: &str = "conflict with recovery";

/// Connects to a replica. Even the start of a session can be in the way of redo.
pub fn connect(replica: &Server) -> Client {
    loop {
        match Client::connect(&replica.uri(), NoTls) {
            Ok(client) => return client,
            Err(error) => {
                let (message, log) = (sql::message(&error), replica.log.display());
                assert!(message.contains(CONFLICT), "cannot connect: {message}; see {log}");
            }
        }
    }
}

/// Waits until the replica has replayed everything that the writer has logged. This commits a transaction on the writer,
/// which flushes the log.
pub fn catch_up(writer: &mut Client, replica: &mut Client) {
    let end = sql::value(writer, "SELECT pg_logical_emit_message(true, 'catch up', '')");
    wait_until(replica, &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"));
}

/// Repeats a query until it returns true.
pub fn wait_until(client: &mut Client, query: &str) {
    wait_for(query, Duration::from_secs(120), || {
        match client.query_one(query, &[]) {
            Ok(row) => row.get::<_, Option<bool>>(0) == Some(true),
            // The statement has a snapshot, as every statement.
            Err(error) => {
                assert_is_conflict(&error);
                false
            }
        }
    });
}

/// Checks that a statement was canceled because it was in the way of redo.
pub fn assert_is_conflict(error: &postgres::Error) {
    let message = sql::message(error);
    assert!(message.contains(CONFLICT), "{message}");
}

/// Returns checksums of all tables of the schema `public`.
pub fn content(client: &mut Client) -> Vec<String> {
    let tables = client
        .query("SELECT relname::text FROM pg_class WHERE relkind = 'r' AND relpersistence = 'p' AND relnamespace = 'public'::regnamespace ORDER BY 1", &[])
        .expect("list tables");
    let tables = tables.iter().map(|row| row.get::<_, String>(0));
    tables
        .map(|table| {
            let sum = format!("SELECT md5(string_agg(md5(t::text), '' ORDER BY t::text)) FROM {table} t");
            format!("{table}: {}", sql::value(client, &sum))
        })
        .collect()
}

/// Returns a counter of `quorum.stat`.
pub fn counter(client: &mut Client, name: &str) -> u64 {
    let query = format!("SELECT value FROM quorum.counters() WHERE name = '{name}'");
    sql::value(client, &query).parse().expect("a number")
}
