//! The parameters that describe a server's machine or role, and so never go to the volume.

const NAMES: [&str; 34] = [
    "cluster_name",
    "dynamic_shared_memory_type",
    "event_source",
    "hot_standby",
    "huge_page_size",
    "huge_pages",
    "io_method",
    "listen_addresses",
    "log_destination",
    "log_filename",
    "logging_collector",
    "pg_quorum.activity",
    "pg_quorum.admission",
    "pg_quorum.advertise_host",
    "pg_quorum.agent_role",
    "pg_quorum.cache_size",
    "pg_quorum.companion_login",
    "pg_quorum.direct_clients",
    "pg_quorum.failover_priority",
    "pg_quorum.follow_writer",
    "pg_quorum.forward_conninfo",
    "pg_quorum.hibernate_cache",
    "pg_quorum.ignored_roles",
    "pg_quorum.max_client_uid",
    "pg_quorum.min_free_space",
    "pg_quorum.nodes",
    "pg_quorum.page_threads",
    "pg_quorum.volume",
    "pg_quorum.volume_settings",
    "port",
    "shared_memory_type",
    "ssl",
    "synchronous_standby_names",
    "wal_retrieve_retry_interval",
];
const PREFIXES: [&str; 7] = [
    "archive_",
    "bonjour",
    "primary_",
    "recovery_",
    "ssl_passphrase",
    "syslog_",
    "unix_socket_",
];
/// Paths, commands and addresses, also those of extensions.
const SUFFIXES: [&str; 8] = [
    "_command",
    "_dir",
    "_directory",
    "_file",
    "_keyfile",
    "_path",
    ".host",
    ".port",
];

/// Whether a parameter stays with its server. The name must be in lower case.
pub fn is_local_parameter(name: &str) -> bool {
    let is_plain = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_lowercase() || first == '_')
            && word
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
    };
    // Any other name would be a syntax error or a directive in a configuration file (guc-file.l, 15.20).
    let fits_a_file = name.splitn(2, '.').all(is_plain) && !["include", "include_if_exists"].contains(&name);
    !fits_a_file
        || NAMES.contains(&name)
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || (name != "search_path" && SUFFIXES.iter().any(|suffix| name.ends_with(suffix)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_commands_and_directives_are_local() {
        for name in [
            "restore_command",
            "ssl_key_file",
            "cron.host",
            "include",
            "include_dir",
            "a\nb",
            "a.b.c",
            "PORT",
            "",
        ] {
            assert!(is_local_parameter(name), "{name}");
        }
        for name in [
            "search_path",
            "work_mem",
            "hot_standby_feedback",
            "cron.database_name",
            "pg_quorum.lease",
        ] {
            assert!(!is_local_parameter(name), "{name}");
        }
    }
}
