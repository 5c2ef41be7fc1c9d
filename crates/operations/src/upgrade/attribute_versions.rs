//! Upgrades to a minor release that does not know attribute versions, such as from 15.20 to 18.6.
//!
//! The releases since November 2026 give each column a version, as the option `pg_attver`, and write it into values of
//! composite types (src/backend/catalog/README.attver.md, 17.12). An earlier `pg_upgrade` fails on that option. It can be
//! left out if no stored value carries a version: the columns are then like those that an earlier release has created.

use std::path::Path;

use anyhow::{Result, ensure};

use super::programs::Programs;

/// A setting that came with attribute versions.
const SETTING: &str = "composite_type_mismatch";

/// Lists the stored columns whose type contains a composite type with versions.
const VERSIONED_VALUES: &str = "
    WITH RECURSIVE contains (whole, part) AS (
        SELECT oid, unnest(ARRAY[typelem, typbasetype]) FROM pg_type
        UNION ALL SELECT unnest(ARRAY[rngtypid, rngmultitypid]), rngsubtype FROM pg_range
        UNION ALL SELECT t.oid, atttypid FROM pg_type t JOIN pg_attribute ON attrelid = typrelid
    ), versioned (type) AS (
        SELECT t.oid FROM pg_type t JOIN pg_attribute ON attrelid = typrelid WHERE attoptions::text ~ 'pg_attver='
        UNION SELECT whole FROM contains JOIN versioned ON part = type
    )
    SELECT format('%s.%I', attrelid::regclass, attname) AS value
    FROM pg_attribute JOIN versioned ON atttypid = type
    WHERE attrelid >= 16384 AND pg_relation_filenode(attrelid) IS NOT NULL";

const REMOVE_VERSIONS: &str = "
    UPDATE pg_attribute SET attoptions = (SELECT array_agg(o) FROM unnest(attoptions) o WHERE o !~ '^pg_attver=')
    WHERE attrelid >= 16384 AND attoptions IS NOT NULL";

/// Whether the server of this cluster knows attribute versions.
pub fn are_known(programs: &Programs, pgdata: &Path) -> Result<bool> {
    let query = format!("SELECT name AS value FROM pg_settings WHERE name = '{SETTING}'");
    Ok(!programs.query(pgdata, "template1", &query)?.is_empty())
}

/// Removes the versions from an exported cluster, or fails if its data needs them.
pub fn remove(programs: &Programs, pgdata: &Path) -> Result<()> {
    let databases = "SELECT datname AS value FROM pg_database WHERE datallowconn";
    for database in programs.query(pgdata, "template1", databases)? {
        let columns = programs.query(pgdata, &database, VERSIONED_VALUES)?;
        ensure!(
            columns.is_empty(),
            "the new server does not know the format of the composite values in {} of database {database}: install a \
             minor release of it from November 2026 or later",
            columns.join(", ")
        );
        programs.query(pgdata, &database, REMOVE_VERSIONS)?;
    }
    Ok(())
}
