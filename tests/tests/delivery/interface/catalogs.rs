//! Settings and SQL objects, from the catalogs of a running server.

use pg_quorum_tests::sql;
use postgres::Client;

use super::listing::Listing;

const INTERFACE: &str = "
    SELECT format('setting %s: %s', name, concat_ws(' in ', vartype, unit)) FROM pg_settings WHERE name ^@ 'pg_quorum.'
    UNION ALL
    SELECT format('setting %s = %s', name, unnest(enumvals)) FROM pg_settings WHERE name ^@ 'pg_quorum.'
    UNION ALL
    SELECT format('sql function quorum.%s(%s): %s', proname, pg_get_function_arguments(oid), pg_get_function_result(oid))
      FROM pg_proc WHERE pronamespace = 'quorum'::regnamespace
    UNION ALL
    SELECT format('sql column %s.%s: %s', attrelid::regclass, attname, format_type(atttypid, atttypmod))
      FROM pg_attribute JOIN pg_class ON oid = attrelid WHERE relnamespace = 'quorum'::regnamespace AND attnum > 0
    UNION ALL
    SELECT 'sql counter ' || name FROM quorum.counters()
    UNION ALL
    SELECT 'sql latency ' || name FROM quorum.latency";

pub fn list(client: &mut Client, listing: &mut Listing) {
    for line in lines(client, INTERFACE) {
        listing.add(line);
    }
}

/// Returns the rows of a query with one column of text.
pub fn lines(client: &mut Client, query: &str) -> Vec<String> {
    let rows = client
        .query(query, &[])
        .unwrap_or_else(|error| panic!("{query}: {}", sql::message(&error)));
    rows.iter().map(|row| row.get(0)).collect()
}
