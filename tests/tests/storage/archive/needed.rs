//! Restores in the circumstances in which they are needed.

use std::fs;

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::members;

use crate::archive::archived::{Archived, execute, folder, now, value};

#[test]
fn a_restore_works_with_a_zone_down_and_heals_later() {
    let folder = folder();
    let mut archived = Archived::start("archive-zone", &folder.path().to_string_lossy(), "");
    execute(&archived.cluster.server, "CREATE TABLE t AS SELECT 7 a");
    archived.wait_until_archived();
    archived.cluster.add_node("az1", &[]);
    (4..6).for_each(|node| archived.cluster.kill_node(node));
    let restored = archived.json("volume restore");
    assert_eq!(restored["missing_nodes"], serde_json::json!(["az3-1", "az3-2"]));
    archived.run(&archived.drill());

    // New nodes do not know the names and the zone of those that are down.
    let plan = Plan {
        node_flags: vec![format!("--restore-from={}", folder.path().display())],
        ..Plan::default()
    };
    archived.cluster = Cluster::stopped("archive-zone-new", plan);
    (0..3).for_each(|node| archived.cluster.start_node(node));
    archived.assert_refused(&format!("volume restore {}", archived.from), "needs four");
    archived.cluster.start_node(3);
    let server = archived.attach(&archived.restore(""));
    assert_eq!(value(&server, "SELECT a FROM t"), "7");
    (4..6).for_each(|node| archived.cluster.start_node(node));
    execute(&server, "INSERT INTO t VALUES (8)");
    members::wait_until_healed(&server, &[]);
}

#[test]
fn a_time_after_the_last_commit_is_restored_if_the_archive_is_complete_up_to_it() {
    let folder = folder();
    let archived = Archived::start("archive-quiet", &folder.path().to_string_lossy(), "");
    let server = &archived.cluster.server;
    execute(server, "CREATE TABLE t AS SELECT 7 a");
    let before_stop = now(server);
    // The time of a checkpoint is in whole seconds.
    execute(server, "SELECT pg_sleep(1.1)");
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let asleep = archive::Timestamp::now().to_string().replace(' ', "T");
    archived.wait_until_archived();
    let restore = |time: &str| format!("volume restore {} --time {time}", archived.from);
    let by_nodes = archived.json(&restore(&asleep));
    archived.assert_refused(&restore("2999-01-01T01:00:00+01:00"), "2999-01-01 00:00:00");

    archived.run(&format!("--volume {} volume delete --yes", archived.volume));
    archived.assert_refused(&restore(&asleep), "after the archived WAL");
    let by_checkpoint = archived.json(&restore(&before_stop));
    assert_eq!(by_nodes["lsn"], by_checkpoint["lsn"]);
    let restored = archived.attach(by_nodes["volume"].as_str().expect("a UUID"));
    assert_eq!(value(&restored, "SELECT a FROM t"), "7");
}

#[test]
fn archives_from_before_a_change_of_the_key_are_restored() {
    let folders = [folder(), folder(), folder()];
    let [plain, first, second] = folders
        .each_ref()
        .map(|folder| folder.path().display().to_string());
    fs::write(format!("{first}/key"), "1a".repeat(32)).expect("write a key");
    fs::write(
        format!("{second}/key"),
        format!("\u{feff}{}\r\n", "2b".repeat(32)),
    )
    .expect("write a key");
    let mut archived = Archived::start("archive-keys", &plain, "");
    archived
        .cluster
        .server
        .stop(ShutdownMode::Fast)
        .expect("pg_ctl stop");
    archived.restart_nodes(&format!(
        "--archive {first} --archive-key {first}/key --archive-delay 1 --restore-from {plain}"
    ));
    archived.restore("");
    archived.wait_until_archived();
    archived.restart_nodes(&format!(
        "--archive {second} --archive-key {second}/key --restore-from {first} --restore-key {first}/key"
    ));
    archived.from = format!(
        "--from {first} --archive-key {first}/key --volume {}",
        archived.volume
    );
    let restored = archived.attach(&archived.restore(""));
    assert_eq!(value(&restored, "SELECT count(*) FROM pg_database"), "3");
}
