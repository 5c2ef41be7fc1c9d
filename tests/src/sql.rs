//! Short forms for the SQL that tests run.

use deployment::{Signal, kill};
use postgres::{Client, NoTls};

/// Connects to a server.
///
/// # Panics
/// If the server does not accept the connection.
pub fn connect(uri: &str) -> Client {
    Client::connect(uri, NoTls).unwrap_or_else(|error| panic!("connect to {uri}: {error}"))
}

/// Returns the message of an error, with the server's detail and hint.
pub fn message(error: &postgres::Error) -> String {
    error.as_db_error().map_or_else(
        || error.to_string(),
        |db| {
            let more = [db.detail(), db.hint()].into_iter().flatten();
            more.fold(db.message().to_owned(), |text, part| format!("{text}\n{part}"))
        },
    )
}

/// Returns the value of a query with one row and one column, as text.
///
/// # Panics
/// If the query fails or returns no row.
pub fn value(client: &mut Client, query: &str) -> String {
    let rows = client
        .simple_query(query)
        .unwrap_or_else(|error| panic!("{query}: {}", message(&error)));
    for row in rows {
        if let postgres::SimpleQueryMessage::Row(row) = row {
            return row.get(0).unwrap_or("").to_owned();
        }
    }
    panic!("{query} returned no row");
}

/// Runs statements.
///
/// # Panics
/// If one of them fails.
pub fn execute(client: &mut Client, statements: &str) {
    if let Err(error) = client.batch_execute(statements) {
        panic!("{statements}: {}", message(&error));
    }
}

/// Returns the ID of the session's process.
pub fn backend_pid(client: &mut Client) -> u32 {
    value(client, "SELECT pg_backend_pid()")
        .parse()
        .expect("a process ID")
}

/// Cancels the running statement of a session that is used again. Before 18, a cancel request sends two signals
/// (`signal_child`, `postmaster.c` 15.20), and on a busy machine the second one cancels a later statement.
pub fn cancel(backend_pid: u32) {
    kill(backend_pid, Signal::INT);
}
