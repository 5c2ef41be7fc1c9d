//! The process of a node: its configuration file, signals and descriptors.

use std::fs;
use std::process::Command;

use deployment::{Binaries, Signal, capture, kill};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::wait_for;

use crate::administration::tool::{PATIENCE, assert_fails, json, outcome, run};

fn plain() -> Plan {
    Plan {
        plain: true,
        ..Plan::default()
    }
}

fn log(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.nodes[0].log()).unwrap()
}

#[test]
fn a_node_survives_sighup() {
    let cluster = Cluster::nodes_only("sighup", plain());
    kill(cluster.nodes[0].running_pid().unwrap(), Signal::HUP);
    run(&cluster, "node status").unwrap();
    wait_for("the node logs it", PATIENCE, || log(&cluster).contains("SIGHUP"));
}

#[test]
fn a_node_raises_its_limit_of_descriptors_and_keeps_the_last_ones() {
    let mut cluster = Cluster::stopped("descriptors", plain());
    (1..6).for_each(|node| cluster.start_node(node));
    let quorumd = cluster.server.binaries.quorumd();
    fs::rename(&quorumd, quorumd.with_file_name("quorumd.real")).unwrap();
    let wrapper =
        r#"printf '#!/bin/sh\nexec prlimit --nofile=64:200 "$0.real" "$@"\n' >"$0"; chmod 755 "$0""#;
    capture(Command::new("sh").args(["-c", wrapper]).arg(&quorumd)).unwrap();
    cluster.start_node(0);

    let refusal = (0..100)
        .find_map(|_| run(&cluster, "volume create").err())
        .expect("a refusal");
    assert!(refusal.contains("of its 200 file descriptors"), "{refusal}");
    assert!(!log(&cluster).contains("Too many open files"));
    assert!(
        cluster
            .status()
            .iter()
            .all(|segment| segment.error.is_none() && segment.state.as_deref() != Some("damaged"))
    );
    let health = &json(&cluster, "node status")[0]["health"];
    assert_eq!(health["max_descriptors"], 200);
    wait_for("the node passes its old limit", PATIENCE, || {
        json(&cluster, "node status")[0]["health"]["open_descriptors"].as_u64() > Some(64)
    });

    let volume = &json(&cluster, "volume list")[0]["volume"];
    run(
        &cluster,
        &format!("--volume {} volume delete --yes", volume.as_str().unwrap()),
    )
    .unwrap();
}

#[test]
fn settings_take_units_and_absurd_numbers_get_a_warning() {
    let mut cluster = Cluster::stopped("units", plain());
    let file = cluster.layout.root.join("node.toml");
    let text = "\u{feff}kept_log = \"16GB\"\r\nlease_ms = \"30s\"\r\nlog_retention_bytes = 256\r\n";
    fs::write(&file, text).unwrap();
    let flags = [
        &format!("--config={}", file.display()),
        "--scrub-seconds=7d",
        "--close-after-ms=10",
    ];
    cluster.start_node_with(0, &flags.map(str::to_owned).to_vec());
    let log = log(&cluster);
    assert_eq!(log.matches("is a unit missing").count(), 2, "{log}");
    assert!(
        log.contains("log_retention_bytes is 256 bytes") && log.contains("close_after_ms is 10ms"),
        "{log}"
    );
    assert_fails(&cluster, "heal --replace-after soon", "expected a duration");
}

#[test]
fn a_wrong_setting_is_reported_with_its_line_and_name() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for line in [
        "kept_logs = 1",
        "archive_days = true",
        "kept_log = 'much'",
        "kept_log = 16GB",
        "listen = 7101",
    ] {
        fs::write(&file, format!("node = 'a'\n\n{line}\naz = 'b'\n")).unwrap();
        let text = outcome(
            Command::new(Binaries::locate().quorumd())
                .arg("--config")
                .arg(file.path()),
        )
        .unwrap_err();
        assert!(
            text.contains("line 3") && text.contains(line.split(' ').next().unwrap()),
            "{text}"
        );
    }
}
