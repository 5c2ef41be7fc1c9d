//! The name, the address and the settings with which this server announces itself.

use quorum::succession::{
    MAX_HOST_BYTES, MAX_NAME_BYTES, STANDBY_LIMITS, ServerDetails, ServerReport, ServerSetup, ServerState,
    is_loopback,
};
use types::ComputeId;

use crate::pg::xlog::slots;
use crate::pg::{config, server};
use crate::settings;

/// Returns a report without positions and claims. Must be called on the main thread.
pub fn own_report(compute: ComputeId, state: ServerState) -> ServerReport {
    let host = settings::advertise_host()
        .or_else(|| host_of(&config::get("listen_addresses"), &server::host_name()));
    ServerReport {
        name: name(),
        host: host.filter(|host| host.len() <= MAX_HOST_BYTES),
        port: u16::try_from(server::port()).unwrap_or_default(),
        version: u32::try_from(config::get_number("server_version_num")).unwrap_or_default(),
        details: Some(own_details()),
        ..ServerReport::new(compute, state)
    }
}

/// Returns the details that do not depend on other servers. Must be called on the main thread.
pub fn own_details() -> ServerDetails {
    let number = |name| u32::try_from(config::get_number(name)).unwrap_or(u32::MAX);
    ServerDetails {
        release: env!("CARGO_PKG_VERSION").to_owned(),
        setup: ServerSetup {
            limits: STANDBY_LIMITS.map(number),
            max_replication_slots: number("max_replication_slots"),
            slots: slots::persistent().count() as u32,
            logical_slots: slots::persistent().filter(|slot| slot.is_logical).count() as u32,
            has_logical_wal: config::get("wal_level") == "logical",
            can_follow: settings::can_follow(),
            has_ssl: config::get("ssl") == "on",
            is_read_only: config::get("default_transaction_read_only") == "on",
        },
        setting_differences: crate::configuration::differences(),
        ..ServerDetails::default()
    }
}

fn name() -> String {
    let mut name = config::get("cluster_name");
    if name.is_empty() {
        let directory = server::data_directory();
        name = directory
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
    }
    name.truncate(name.floor_char_boundary(MAX_NAME_BYTES));
    name
}

/// Returns the entry of `listen_addresses` that other machines are most likely to reach.
fn host_of(listen_addresses: &str, host_name: &str) -> Option<String> {
    let entries = listen_addresses
        .split(',')
        .map(|entry| entry.trim().trim_matches('"'));
    match entries
        .filter(|entry| !entry.is_empty())
        .min_by_key(|entry| is_loopback(entry))?
    {
        "*" | "0.0.0.0" | "::" => Some(host_name.to_owned()),
        entry => Some(entry.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_announces_an_address_that_other_machines_reach() {
        let host = |listen_addresses| host_of(listen_addresses, "db1");
        assert_eq!(
            host("localhost, ::1, 10.0.0.1, 10.0.0.2").as_deref(),
            Some("10.0.0.1")
        );
        assert_eq!(host("*").as_deref(), Some("db1"));
        assert_eq!(host("127.0.0.1").as_deref(), Some("127.0.0.1"));
        assert_eq!(host(""), None);
    }
}
