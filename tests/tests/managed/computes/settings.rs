//! Parameters and access rules.

use api::Access;
use pg_quorum_tests::service::{Options, Service, connect, flags};
use pg_quorum_tests::sql::value;

use crate::computes::{NAME, secrets, set, wait_for_answer};

/// Settings that would disturb an agent that used them.
const AWKWARD: [&str; 6] = [
    "default_transaction_read_only=on",
    "default_transaction_isolation=repeatable read",
    "idle_session_timeout=1min",
    "log_statement=all",
    r#"search_path="$user", "a,B", public"#,
    r"my.text=it's \ #1",
];

#[test]
fn settings_are_checked_and_follow_the_database() {
    let options = Options {
        supervisor_flags: flags(&["--cache-budget", "0"]),
        ..Options::default()
    };
    let service = Service::start_with("computes-settings", options);
    let access = service.create(NAME, &[]);
    a_change_with_a_bad_part_changes_nothing(&service, &access.uri);
    set(&service, &AWKWARD);
    wait_for_answer(
        &service,
        &access.uri,
        "SHOW search_path; SHOW my.text",
        "\"$user\", \"a,B\", public\nit's \\ #1",
    );
    rules_may_reject_everyone_else(&service, &access.uri);
    settings_are_equal_in_a_new_directory_after_a_failover_and_in_a_branch(&service, &access.uri);
    a_former_replica_knows_what_awaits_a_restart(&service, &access.uri);
    let access: Access = service.database(&["reset-password", NAME]);
    secrets::no_log_has_a_password(&service, &access.uri);
    secrets::a_superuser_reaches_neither_keys_nor_environment(&service, &access.uri);
}

fn rules_file(service: &Service, text: &str) -> String {
    let path = service.directory().join("rules");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn all_settings(service: &Service, uri: &str) -> Vec<String> {
    let all = service.psql(uri, "SELECT lower(name), setting FROM pg_settings");
    let is_shared = |line: &&str| !pgdata::configuration::is_local_parameter(line.split('|').next().unwrap());
    all.lines().filter(is_shared).map(str::to_owned).collect()
}

fn assert_settings(service: &Service, uri: &str, expected: &[String]) {
    let mut found = all_settings(service, uri);
    assert_eq!(found.len(), expected.len());
    found.retain(|line| !expected.contains(line));
    assert!(found.is_empty(), "these have changed: {found:?}");
}

fn a_change_with_a_bad_part_changes_nothing(service: &Service, uri: &str) {
    let files = "SELECT name, setting FROM pg_file_settings; SELECT pg_read_file('pg_hba.conf'), pg_read_file('pg_ident.conf')";
    let before = service.psql(uri, files);
    let refuse = |arguments: &[&str], expected: &str| {
        let message = service.refused(&[&["set", NAME, "enable_sort=off"], arguments].concat());
        assert!(message.contains(expected), "{arguments:?}: {message}");
    };
    for (parameter, expected) in [
        ("work_mem=much", "invalid value"),
        ("no_such_thing=1", "no such parameter"),
        ("a'b=1", "not valid"),
        ("port=1", "the supervisor manages"),
        ("fsync=off", "cannot be changed"),
        ("wal_level=minimal", "cannot start"),
        ("pg_quorum.lease=1", "outside the valid range"),
        ("shared_preload_libraries=absent", "not installed"),
        ("application_name=a\nport=1", "one line"),
    ] {
        refuse(&[parameter], expected);
    }
    for (flag, text, expected) in [
        (
            "--hba",
            "host all all all md5\nhost all all all magic\n",
            "line 2",
        ),
        ("--hba", "host all @admins all md5\n", "other files"),
        ("--hba", "# nothing\n", "at least one rule"),
        ("--ident", "lonely\n", "line 1"),
    ] {
        refuse(&[flag, &rules_file(service, text)], expected);
    }
    assert_eq!(service.psql(uri, files), before);
}

fn rules_may_reject_everyone_else(service: &Service, uri: &str) {
    let rules = "host app app all scram-sha-256\nlocal all all reject\nhost all,replication all all reject\n";
    set(service, &["--hba", &rules_file(service, rules)]);
    set(service, &["--ident", &rules_file(service, "staff alice app\n")]);
    let refusal = service
        .try_psql(&uri.replace("/app?", "/postgres?"), "SELECT 1")
        .unwrap_err();
    assert!(refusal.contains("rejects connection"), "{refusal}");
}

fn settings_are_equal_in_a_new_directory_after_a_failover_and_in_a_branch(service: &Service, uri: &str) {
    let (expected, first_directory) = (all_settings(service, uri), service.writer(NAME).pgdata);
    assert!(expected.contains(&"default_text_search_config|pg_catalog.english".to_owned()));
    service.run(&["stop", NAME]);
    service.run(&["start", NAME]);
    assert_ne!(service.writer(NAME).pgdata, first_directory);
    assert_settings(service, uri, &expected);
    service.run(&["failover", NAME]);
    assert_settings(service, uri, &expected);

    let branch: Access = service.database(&["branch", NAME, "copy", "--replicas", "1"]);
    let held_back = |line: &String| line.replace("allow_workers|on", "allow_workers|off");
    assert_settings(
        service,
        &branch.uri,
        &Vec::from_iter(expected.iter().map(held_back)),
    );
    wait_for_answer(
        service,
        &branch.uri,
        "SELECT state, ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)",
        "streaming|t",
    );
    service.run(&["delete", "copy", "--yes"]);
}

fn a_former_replica_knows_what_awaits_a_restart(service: &Service, uri: &str) {
    let mut session = connect(uri);
    assert_eq!(value(&mut session, "SHOW max_connections"), "409");
    set(
        service,
        &[
            "--no-restart",
            "--memory",
            "512MB:2GB",
            "max_files_per_process=500",
            "shared_buffers=32768",
        ],
    );
    service.wait_until(NAME, "a pending restart", |database| {
        database.pending_restart == ["max_connections", "max_files_per_process"]
    });
    assert_eq!(value(&mut session, "SHOW max_connections"), "409");
    set(
        service,
        &[
            "shared_preload_libraries=pg_stat_statements",
            "pg_stat_statements.max=200",
        ],
    );
    assert_eq!(
        service.psql(
            uri,
            "SHOW max_connections; SELECT setting FROM pg_settings WHERE name = 'pg_stat_statements.max'"
        ),
        "204\n200"
    );
    service.wait_until(NAME, "no pending restart", |database| {
        database.pending_restart.is_empty()
    });
}

mod long {
    use super::*;

    #[test]
    fn parameters_that_do_not_start_fall_back_and_can_be_corrected() {
        for budget in ["1GB", "0"] {
            let options = Options {
                supervisor_flags: flags(&["--cache-budget", budget]),
                ..Options::default()
            };
            let service = Service::start_with("computes-fallback", options);
            let uri = service.create(NAME, &[]).uri;
            service.psql(
                &uri,
                "SELECT pg_create_logical_replication_slot('changes', 'pgoutput')",
            );
            // The first one fails before shared memory exists, the second one in the attach.
            for (name, bad, good) in [
                ("ssl_ciphers", "nonsense", "HIGH"),
                ("wal_level", "replica", "logical"),
            ] {
                let has_warning = |database: &api::Database| {
                    database
                        .warnings
                        .iter()
                        .any(|text| text.contains("former parameters"))
                };
                service.psql(&uri, &format!("ALTER SYSTEM SET {name} = {bad}"));
                service.run(&["stop", NAME]);
                service.run(&["start", NAME]);
                assert_eq!(service.psql(&uri, "SHOW wal_level"), "logical");
                service.wait_until(NAME, "a warning", has_warning);
                set(&service, &[&format!("{name}={good}")]);
                service.wait_until(NAME, "no warning", |database| {
                    !has_warning(database) && database.pending_restart.is_empty()
                });
            }
        }
    }

    #[test]
    fn an_adopted_volume_keeps_its_settings_and_gets_replicas() {
        let service = Service::start("computes-adopted");
        service.start_server_by_hand(NAME, &deployment::Settings::default().with("work_mem", "7MB"));
        let by_hand = format!(
            "host=127.0.0.1 port={} user=postgres dbname=template1",
            service.cluster.server.port
        );
        service.psql(&by_hand, "DROP DATABASE postgres");
        service
            .cluster
            .server
            .stop(deployment::ShutdownMode::Fast)
            .unwrap();
        let access: Access = service.database(&["adopt", NAME, "--replicas", "1", "--managed", "true"]);
        let uri = format!("{}&user=postgres.{NAME}&dbname=template1", access.uri);
        wait_for_answer(
            &service,
            &uri,
            "SHOW work_mem; SELECT state FROM pg_stat_replication",
            "7MB\nstreaming",
        );
    }
}
