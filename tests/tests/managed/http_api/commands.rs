//! The text, the input and the defaults of `quorumctl database`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use api::{Access, Activity, Database};
use deployment::{Settings, capture};
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

/// Runs `quorumctl database LINE` in the test's directory, and returns its text.
#[track_caller]
fn text(service: &Service, line: &str) -> String {
    let mut command = service.quorumctl();
    command.current_dir(service.directory()).arg("database");
    capture(command.args(line.split(' ')))
        .unwrap()
        .trim_end()
        .to_owned()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn the_commands_take_a_database_from_creation_to_deletion() {
    let service = Service::start("api-commands");
    assert_has(&text(&service, "list"), &["no databases"]);
    let uri = text(
        &service,
        "create shop --cpu 500m:2 --memory 1GB --sleep-after never",
    );
    service.psql(&uri, "CREATE TABLE t AS SELECT 7 AS n");
    assert_eq!(text(&service, "uri shop"), uri);
    assert_has(&text(&service, "uri shop --reader"), &["app.shop-ro:"]);
    let shown = text(&service, "show shop");
    assert_has(
        &shown,
        &[
            "awake because",
            "0.5 to 2",
            "1024 MB",
            "never",
            "CPU time",
            "writer",
        ],
    );
    assert!(!shown.contains(uri.split([':', '@']).nth(2).unwrap()), "{shown}");

    set_reads_values_and_files_as_people_write_them(&service, &uri);
    log_lines_cannot_control_the_terminal(&service, &uri);
    stored_defaults_replace_the_flags(&service);

    let branch = text(&service, "branch shop copy --time now");
    assert_eq!(service.psql(&branch, "TABLE t"), "7");
    assert_ne!(service.show("copy").origin.unwrap().time.unwrap(), "now");
    assert_has(
        &service.refused(&["branch", "shop", "b", "--time", "2026-03-01 14:30"]),
        &["time zone"],
    );
    let renewed = text(&service, "reset-password copy");
    assert_has(&service.try_psql(&branch, "TABLE t").unwrap_err(), &["password"]);
    assert_has(&text(&service, "stop copy"), &["copy is stopped"]);
    assert_has(&text(&service, "start copy"), &["copy is awake"]);
    assert_eq!(service.psql(&renewed, "TABLE t"), "7");
    delete_asks_for_the_name(&service);
}

fn set_reads_values_and_files_as_people_write_them(service: &Service, uri: &str) {
    let rules = "\u{feff}# from Windows\r\nhost all all all scram-sha-256\r\nhost all guest all reject";
    let utf16 = Vec::from_iter(rules.encode_utf16().flat_map(u16::to_le_bytes));
    fs::write(service.directory().join("rules"), utf16).unwrap();
    text(
        service,
        "set shop Work_Mem='9MB' --hba rules --ignore cron-job --allow 127.0.0.1 --allow ::1",
    );
    let wait_for_work_mem = |value| wait_for(value, TIMEOUT, || service.psql(uri, "SHOW work_mem") == value);
    wait_for_work_mem("9MB");
    let rule = "SELECT auth_method FROM pg_hba_file_rules WHERE user_name = '{guest}'";
    assert_eq!(service.psql(uri, rule), "reject");
    let policy = service.show("shop").policy;
    assert_eq!(policy.ignored_activities, [Activity::CronJob]);
    assert_eq!(policy.allowed_networks, ["127.0.0.1", "::1"]);

    let deferred = text(
        service,
        "set shop max_files_per_process=900 --reset work_mem --no-restart",
    );
    assert_has(&deferred, &["needs restart", "max_files_per_process"]);
    wait_for_work_mem("4MB");
    assert_has(&service.refused(&["set", "shop"]), &["nothing to change"]);
    assert_has(
        &service.refused(&["set", "shop", "a=1", "--reset", "A"]),
        &["twice"],
    );
    assert_has(&service.refused(&["set", "shop", "work_mem=much"]), &["work_mem"]);
}

fn log_lines_cannot_control_the_terminal(service: &Service, uri: &str) {
    service.psql(uri, "DO $$ BEGIN RAISE LOG 'marker %[2J', chr(27); END $$");
    wait_for("the line is logged", TIMEOUT, || {
        text(service, "logs shop").contains("marker")
    });
    assert!(!text(service, "logs shop").contains('\x1b'));
    assert_eq!(text(service, "logs shop -n 2").lines().count(), 2);
}

fn stored_defaults_replace_the_flags(service: &Service) {
    let (url, nodes) = (service.supervisor.url(), service.cluster.addresses().join(","));
    let list = |flags: &[&str]| {
        let mut command = service.quorumctl();
        command
            .env_remove("PG_QUORUM_SUPERVISOR")
            .env_remove("PG_QUORUM_ADMIN_TOKEN");
        capture(command.args(["database", "list"]).args(flags))
    };
    text(service, &format!("use --nodes {nodes}"));
    for flags in [&["--supervisor", &url][..], &["--nodes", &nodes], &[]] {
        assert_has(&list(flags).unwrap(), &["shop"]);
    }
    // Earlier releases would refuse anything but nodes in this file.
    assert!(!service.directory().join("config/pg_quorum/nodes.toml").exists());
    text(service, "use --forget");
    assert_has(
        &list(&["--supervisor", &url]).unwrap_err().to_string(),
        &["no token"],
    );
}

fn delete_asks_for_the_name(service: &Service) {
    assert_has(&service.refused(&["delete", "copy"]), &["--yes"]);
    // `script` gives the command a terminal.
    let script = r#"echo "$ANSWER" | script -qec '"$PROGRAM" database delete copy' /dev/null"#;
    let quorumctl = service.quorumctl();
    for (answer, remaining) in [("yes", 2), ("copy", 1)] {
        let mut shell = Command::new("sh");
        shell.envs(
            quorumctl
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        shell
            .env("PROGRAM", service.supervisor.binaries.quorumctl())
            .env("ANSWER", answer);
        assert_eq!(capture(shell.args(["-c", script])).is_ok(), answer == "copy");
        assert_eq!(service.database::<Vec<Database>>(&["list"]).len(), remaining);
    }
}

#[test]
fn adopt_names_the_setting_and_writes_the_key_for_servers_run_by_hand() {
    let service = Service::start("api-adopt");
    let volume = service.start_server_by_hand("old", &Settings::default());
    let output = service
        .quorumctl()
        .args(["--volume", "old", "database", "adopt", "shop"])
        .output()
        .unwrap();
    assert_has(
        &String::from_utf8_lossy(&output.stderr),
        &["pg_quorum.gateway_key_file", "--gateway-key-file"],
    );

    let uri = text(
        &service,
        &format!("adopt shop --volume {volume} --gateway-key-file key"),
    );
    let (access, file): (Access, _) = (
        service.database(&["uri", "shop"]),
        service.directory().join("key"),
    );
    assert_eq!(uri, access.uri);
    assert_eq!(
        fs::read_to_string(&file).unwrap().trim(),
        access.gateway_key.unwrap()
    );
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_has(&text(&service, "show shop"), &["run by hand"]);
}
