//! Splits that are refused, taken back, interrupted or disturbed.

use pg_quorum_tests::cluster::ZONES;
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::members::{membership, wait_until_healed};
use pg_quorum_tests::{sql, wait_for};

use crate::shares::support::*;

/// A copy of a share takes several seconds.
const SLOW_COPIES: &str = "--copy-bytes-per-second 1MB";

#[test]
fn a_split_that_lacks_nodes_or_space_changes_nothing() {
    const SPLIT: &str = "volume split --shares 4 --without-archive";
    let (mut cluster, _) = start("split-refused", 1, plan(2, ""));
    let before = membership(&cluster.server);
    assert_fails(&cluster, SPLIT, "4 nodes in each zone");
    let small = LoopDisk::mount(&cluster.server.account, &cluster.layout.node("az3-4"), 128);
    for az in ZONES.repeat(2) {
        cluster.add_node(az, &[]);
    }
    small.fill(4 << 20);
    assert_fails(&cluster, SPLIT, "node az3-4 takes at most");
    assert_fails(
        &cluster,
        &format!("{SPLIT} --dry-run"),
        "node az3-4 takes at most",
    );
    print!(
        "{}",
        quorumctl(&cluster, "volume split --shares 2 --without-archive --dry-run")
    );
    quorumctl(&cluster, "volume split --cancel");

    assert_eq!(membership(&cluster.server), before);
    assert_eq!(
        json(&cluster, "volume show")["membership_version"],
        before.version
    );
    assert!(
        cluster.nodes[6..]
            .iter()
            .all(|node| node.segment_dirs().is_empty())
    );
}

#[test]
fn an_unfinished_split_is_taken_back() {
    let (mut cluster, mut ledger) = start("split-cancel", 2, plan(4, "--copy-bytes-per-second 64kB"));
    let load = start_load(&cluster, &mut ledger);
    drop(Split::begin(&cluster, 4));
    assert_eq!(json(&cluster, "volume show")["is_splitting"], true);
    assert_eq!(json(&cluster, "volume split --cancel")["share_count"], 2);
    wait_until_healed(&cluster.server, &[]);
    wait_for("the new segments are retired", TIMEOUT, || {
        let nodes = cluster.nodes.iter();
        nodes.filter(|node| !node.segment_dirs().is_empty()).count() == 6
    });
    assert_fails(&cluster, "volume split --shares 1", "export");
    finish(&mut ledger, load);
    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
}

#[test]
fn a_split_continues_after_its_command_and_its_writer_are_killed() {
    let (mut cluster, mut ledger) = start("split-killed", 2, plan(4, SLOW_COPIES));
    let load = start_load(&cluster, &mut ledger);
    drop(Split::begin(&cluster, 4));
    cluster.burn_compute();
    ledger.finish(load);
    cluster.create_compute();
    cluster.start_server();
    assert!(membership(&cluster.server).is_splitting());

    let load = start_load(&cluster, &mut ledger);
    wait_for_shares(&cluster.server, 4, 3);
    wait_until_healed(&cluster.server, &[]);
    quorumctl(&cluster, "volume split --shares 4");
    finish(&mut ledger, load);
    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
}

/// Each member copies a database from its own pages, and the new ones get their stores at different points of the log.
#[test]
fn a_database_moves_during_a_split() {
    let (mut cluster, ledger) = start("split-move", 2, plan(4, SLOW_COPIES));
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLESPACE other LOCATION ''");
    sql::execute(&mut client, "CREATE DATABASE moved");
    create_parts(
        &mut sql::connect(&cluster.server.database_uri("moved")),
        0..24,
        20,
    );
    let split = Split::begin(&cluster, 4);
    let mut rounds = 0;
    while membership(&cluster.server).is_splitting() && rounds < 3 {
        let tablespace = ["other", "pg_default"][rounds % 2];
        sql::execute(
            &mut client,
            &format!("ALTER DATABASE moved SET TABLESPACE {tablespace}"),
        );
        sql::execute(
            &mut client,
            &format!("CREATE DATABASE copy{rounds} TEMPLATE moved STRATEGY file_copy"),
        );
        rounds += 1;
    }
    assert!(rounds > 0);
    split.finish();

    start_elsewhere(&mut cluster);
    let copies = (0..rounds).map(|round| format!("copy{round}"));
    for database in copies.chain(["moved".to_owned()]) {
        check_parts(
            &mut sql::connect(&cluster.server.database_uri(&database)),
            0..24,
            20,
        );
    }
    check(&cluster.server, &ledger);
}
