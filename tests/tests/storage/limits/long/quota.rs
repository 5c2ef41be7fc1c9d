//! A quota stays with its volume.

use deployment::Account;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::{members, sql, wait_for};

use crate::limits::support::{GROW, TIMEOUT, is_refused, json, plan, quorumctl, start_clone, wait_for_quota};

fn start_over_quota(name: &str, node_flags: &str) -> Cluster {
    let cluster = Cluster::start_with(name, plan(node_flags));
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    members::wait_until_healed(&cluster.server, &[]);
    quorumctl(&cluster, "volume set --quota 2MB");
    cluster
}

#[track_caller]
fn assert_is_enforced(cluster: &Cluster) {
    let mut client = cluster.connect();
    wait_for_quota(&mut client, "exceeded AND quota_bytes = 2 << 20");
    assert!(is_refused(&mut client, GROW));
}

/// In the end, no segment that has received the quota from the command is running.
#[test]
fn a_quota_survives_a_failover_healing_and_a_rebuild() {
    let mut cluster = start_over_quota("quota-faults", "");
    let replica = cluster.create_replica();
    replica.start().unwrap();
    cluster.fail_over_to(replica).kill_everything().unwrap();
    assert_is_enforced(&cluster);

    let lost = members::member_on(&cluster, 0).unwrap();
    cluster.wipe_node(0);
    members::wait_until_healed(&cluster.server, &[lost]);
    let successor = members::member_on(&cluster, 0).unwrap();
    let file = cluster.nodes[0]
        .data()
        .join(format!("segments/{successor}/quota"));
    wait_for("the new member has the quota", TIMEOUT, || file.exists());

    cluster.burn_compute();
    (1..4).for_each(|node| cluster.wipe_node(node));
    quorumctl(&cluster, "volume rebuild --yes");
    (4..6).for_each(|node| cluster.kill_node(node));
    cluster.create_compute();
    cluster.start_server();
    assert_is_enforced(&cluster);
}

#[test]
fn clones_and_restores_begin_with_the_quota_and_then_have_their_own() {
    let folder = Scratch::new(&Account::for_servers().unwrap(), "quota-archive");
    let url = folder.path().display();
    let cluster = start_over_quota(
        "quota-copies",
        &format!("--archive {url} --archive-delay 1 --memory-bytes 256MB"),
    );
    let volume = sql::value(&mut cluster.connect(), "SELECT volume FROM quorum.volume");
    let mut copy = sql::connect(&start_clone(&cluster).uri());
    wait_for_quota(&mut copy, "exceeded");
    quorumctl(&cluster, "--volume copy volume set --quota 1GB");
    wait_for_quota(&mut copy, "NOT exceeded");
    sql::execute(&mut copy, GROW);
    assert_is_enforced(&cluster);

    let mut client = cluster.connect();
    wait_for("the archive has a snapshot and the quota", TIMEOUT, || {
        let values = folder.path().join(&volume).join("values").read_dir();
        values
            .into_iter()
            .flatten()
            .flatten()
            .any(|value| value.file_name().to_string_lossy().starts_with("quota."))
            && sql::value(
                &mut client,
                "SELECT count(oldest_restore_time) FROM quorum.archive",
            ) == "1"
    });
    let mut restore = cluster.quorumctl();
    restore.env("XDG_CONFIG_HOME", cluster.layout.sockets());
    restore
        .args(["--volume", &volume, "volume", "restore", "--name=back", "--from"])
        .arg(folder.path());
    deployment::capture(&mut restore).unwrap();
    assert_eq!(
        json(&cluster, "--volume back volume show")["quota_bytes"],
        2 << 20
    );
}
