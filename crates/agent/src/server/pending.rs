//! Finds the parameters with which the next start would differ from this one.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;
use api::Policy;
use pgdata::configuration::{ConfigurationState, is_local_parameter};
use quorum::succession::STANDBY_LIMITS;

use super::session::Session;
use crate::directory::sizing::{self, parse_count};

/// Reading `pg_file_settings` updates this session's `pending_restart`, even before a reload has arrived. The flag stays set for a
/// value that was added and removed again, and is set for a removed default (`ProcessConfigFileInternal`, guc-file.l 15.20).
const QUERY: &str = "
    SELECT '' FROM pg_file_settings WHERE seqno < 0;
    SELECT name, setting, boot_val,
           pending_restart AND (source = 'configuration file' AND setting <> boot_val
                                OR name IN (SELECT lower(name) FROM pg_file_settings))
    FROM pg_settings WHERE context = 'postmaster'";

/// How long a new program must have been in place. The rest of its package is installed meanwhile.
const SETTLING_S: i64 = 10;

/// Whether another file has taken the place of the server's program.
pub fn has_new_release(postmaster: u32, bin_directory: &Path) -> bool {
    let (running, installed) = (
        fs::metadata(format!("/proc/{postmaster}/exe")),
        fs::metadata(bin_directory.join("postgres")),
    );
    // The program in that directory may be a script that has started the running one.
    running.is_ok_and(|running| running.nlink() == 0)
        && installed.is_ok_and(|it| (jiff::Timestamp::now().as_second() - it.ctime()).abs() >= SETTLING_S)
}

pub async fn pending_restart(
    session: &Session,
    state: &ConfigurationState,
    policy: &Policy,
) -> Result<Vec<String>> {
    let volume = state.proposal();
    let mut next = volume.effective();
    next.extend(sizing::parameters(policy, &volume));
    let mut pending = Vec::new();
    for [name, running, default, is_flagged] in session.rows(QUERY).await? {
        // The agent's own lines in `postgresql.conf` hide changes of these from PostgreSQL.
        let is_sized = name == "shared_buffers" || STANDBY_LIMITS.contains(&name.as_str());
        let differs = match parse_count(next.get(&name).unwrap_or(&default)) {
            Some(count) if is_sized => parse_count(&running) != Some(count),
            _ => is_flagged == "t",
        };
        if differs && !is_local_parameter(&name) {
            pending.push(name);
        }
    }
    Ok(pending)
}
