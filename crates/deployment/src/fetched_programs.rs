//! The places at which `cargo xtask` puts single programs from Debian's packages.

use std::path::PathBuf;

/// Returns the path of promtool, with which the alert rules are tested.
pub fn promtool() -> PathBuf {
    crate::binaries::target_directory().join("promtool")
}

/// Returns the path of the gateways' PgBouncer. `PG_QUORUM_PGBOUNCER` names another one.
pub fn pgbouncer() -> PathBuf {
    let other = std::env::var_os("PG_QUORUM_PGBOUNCER");
    other.map_or_else(
        || crate::binaries::target_directory().join("pgbouncer"),
        PathBuf::from,
    )
}
