//! Clones, and the commands for several volumes.

use deployment::ShutdownMode;
use pg_quorum_tests::members::wait_until_healed;
use pg_quorum_tests::sql;

use crate::shares::support::*;

#[test]
fn a_clone_inherits_the_shares_at_any_position_and_with_a_zone_down() {
    let (mut cluster, mut ledger) = start("shares-clone", 4, plan(4, "--backtrack-seconds 3600"));
    let mut client = cluster.connect();
    let volume = sql::value(&mut client, "SELECT volume FROM quorum.volume");
    let load = start_load(&cluster, &mut ledger);
    let (lsn, early) = load.between_transactions(|| {
        let lsn = sql::value(&mut client, "SELECT pg_logical_emit_message(true, '', '')");
        (lsn, load.acknowledged_transactions())
    });
    load.wait_for_progress(20, TIMEOUT);
    quorumctl(&cluster, &format!("volume clone --name early --until {lsn}"));
    let zone = cluster.zone("az3");
    zone.iter().for_each(|node| cluster.kill_node(*node));
    let late = load.acknowledged_transactions();
    let cloned = json(&cluster, &format!("--volume {volume} volume clone --name late"));
    assert_eq!(cloned["missing_nodes"].as_array().unwrap().len(), 4, "{cloned}");
    finish(&mut ledger, load);
    cluster.server.stop(ShutdownMode::Fast).unwrap();

    let server = start_in_new_directory(&cluster, "--volume late compute create");
    check(&server, &ledger.of_clone(late));
    zone.iter().for_each(|node| cluster.start_node(*node));
    wait_until_healed(&server, &[]);
    wait_for_shares(&server, 4, 3);

    let renamed = json(&cluster, "--volume early volume rename before");
    assert_eq!(renamed["remaining"].as_array().unwrap().len(), 0, "{renamed}");
    let rows = json(&cluster, "--volume before node status");
    let rows = rows.as_array().unwrap();
    assert!(rows.iter().all(|row| row["volume_name"] == "before"), "{rows:?}");
    assert_eq!(rows.iter().filter(|row| row["share"] == "3/4").count(), 3);
    let listed = &json(&cluster, "--volume before volume list")[0];
    assert_eq!([&listed["share_count"], &listed["members_found"]], [4, 12]);
    let deleted = json(&cluster, &format!("--volume {volume} volume delete --yes"));
    assert_eq!(deleted["deleted_segments"], 12);

    let server = start_in_new_directory(&cluster, "--volume before compute create");
    assert_eq!(
        sql::value(&mut sql::connect(&server.uri()), "SELECT count(*) FROM ledger"),
        early.len().to_string()
    );
    check(&server, &ledger.of_clone(early));
}
