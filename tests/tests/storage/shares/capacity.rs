//! A database that is larger than any node.

use std::time::Duration;

use deployment::{Account, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::members::membership;
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::sql;

use crate::shares::support::*;

const DISK_MB: u64 = 320;
/// A table has 2 MB, and so is in one share.
const ROWS: u32 = 1000;
const FIRST_PART: u32 = 100;
/// The number of tables to add at a time.
const STEP: u32 = 10;

/// Adds tables until the database and the stored pages of all shares have this many megabytes. `end` is the number of the next table.
fn grow(cluster: &Cluster, end: &mut u32, megabytes: u64) {
    let mut client = cluster.connect();
    let is_large = format!("SELECT pg_database_size('postgres') >> 20 >= {megabytes}");
    while sql::value(&mut client, &is_large) == "f"
        || of_shares(cluster, "bytes").iter().sum::<u64>() < megabytes << 20
    {
        create_parts(&mut client, *end..*end + STEP, ROWS);
        *end += STEP;
    }
}

#[test]
fn twelve_small_nodes_hold_twice_their_disk() {
    let archive = Scratch::new(&Account::for_servers().unwrap(), "capacity-archive");
    let url = format!("file://{}", archive.path().display());
    let flags =
        format!("--archive {url} --archive-delay 1 --test-log-file-bytes 4MB --log-retention-bytes 4MB");
    let plan = Plan {
        time_limit: Some(Duration::from_hours(1)),
        ..plan(4, &flags)
    };
    // Declared first, so that they are unmounted after the nodes have ended.
    let mount_points = Scratch::new(&Account::for_servers().unwrap(), "capacity-disks");
    let mut disks = Vec::new();
    let mut cluster = Cluster::stopped("capacity", plan);
    for index in 0..12 {
        let directory = mount_points.path().join(&cluster.nodes[index].name);
        disks.push(LoopDisk::mount(&cluster.server.account, &directory, DISK_MB));
        cluster.nodes[index].directory = directory;
        cluster.start_node(index);
    }
    cluster.make_cluster();
    cluster.start_server();
    let mut ledger = prepare(&cluster);
    let mut client = cluster.connect();
    let volume = sql::value(&mut client, "SELECT volume FROM quorum.volume");
    let load = start_load(&cluster, &mut ledger);

    let mut end = FIRST_PART;
    grow(&cluster, &mut end, DISK_MB / 5);
    quorumctl(&cluster, "volume split --shares 2");
    grow(&cluster, &mut end, DISK_MB / 2);
    let split = Split::begin(&cluster, 4);
    let (moment, acknowledged) = load.between_transactions(|| {
        let now = sql::value(&mut client, "SELECT to_json(clock_timestamp()) #>> '{}'");
        (now, load.acknowledged_transactions())
    });
    assert!(membership(&cluster.server).is_splitting());
    let end_at_moment = end;
    split.finish();
    grow(&cluster, &mut end, 2 * DISK_MB);
    finish(&mut ledger, load);

    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
    let mut client = cluster.connect();
    check_parts(&mut client, FIRST_PART..end, ROWS);
    let stored = Vec::from_iter(of_shares(&cluster, "bytes").iter().map(|bytes| bytes >> 20));
    let database_mb = sql::value(&mut client, "SELECT pg_database_size('postgres') >> 20");
    let least_free_mb = disks.iter().map(|disk| disk.free_bytes() >> 20).min().unwrap();
    assert!(
        database_mb.parse::<u64>().unwrap() >= 2 * DISK_MB,
        "{database_mb} MB"
    );
    assert_eq!(of_shares(&cluster, "serving_zones"), [3; 4]);
    println!(
        "12 nodes with {DISK_MB} MB each: a database of {database_mb} MB, {} MB of stored pages in shares of {stored:?} MB, \
         at least {least_free_mb} MB free on each node, {} commits of the ledger",
        stored.iter().sum::<u64>(),
        ledger.acknowledged.len()
    );

    quorumctl(&cluster, "archive status --wait 10min");
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    quorumctl(&cluster, &format!("--volume {volume} volume delete --yes"));
    quorumctl(
        &cluster,
        &format!("volume restore --from {url} --volume {volume} --time {moment} --name before"),
    );
    let restored = start_in_new_directory(&cluster, "--volume before compute create");
    let mut client = sql::connect(&restored.uri());
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM ledger"),
        acknowledged.len().to_string()
    );
    check(&restored, &ledger.of_clone(acknowledged));
    check_parts(&mut client, FIRST_PART..end_at_moment, ROWS);
}
