//! Compares the configuration of servers.

use std::collections::BTreeSet;

use deployment::Server;
use pgdata::configuration::is_local_parameter;

use crate::sql;

/// Returns `pg_settings` without the local parameters and those of a replica's role, and the access rules.
///
/// # Panics
/// If the server does not answer.
pub fn configuration(server: &Server) -> BTreeSet<(String, String)> {
    let query = "SELECT lower(name), setting FROM pg_settings WHERE name NOT IN ('in_hot_standby', 'transaction_read_only') \
                 UNION ALL SELECT 'hba', (line_number, type, database, user_name, address, auth_method)::text FROM pg_hba_file_rules \
                 UNION ALL SELECT 'ident', (map_name, sys_name, pg_username)::text FROM pg_ident_file_mappings";
    let rows = sql::connect(&server.uri())
        .query(query, &[])
        .expect("read pg_settings");
    let all = rows.iter().map(|row| (row.get::<_, String>(0), row.get(1)));
    all.filter(|(name, _)| !is_local_parameter(name)).collect()
}

/// Returns the configuration that a clone or restore of such a server has.
#[must_use]
pub fn of_copy(mut original: BTreeSet<(String, String)>) -> BTreeSet<(String, String)> {
    let workers = |value: &str| ("pg_quorum.allow_workers".to_owned(), value.to_owned());
    original.remove(&workers("on"));
    original.insert(workers("off"));
    original
}

/// # Panics
/// If the server has another configuration.
#[track_caller]
pub fn assert_configuration(server: &Server, expected: &BTreeSet<(String, String)>) {
    let found = configuration(server);
    let differences = Vec::from_iter(found.symmetric_difference(expected));
    assert!(differences.is_empty(), "{}: {differences:?}", server.name());
    println!(
        "{}: all {} settings and rules are equal",
        server.name(),
        found.len()
    );
}
