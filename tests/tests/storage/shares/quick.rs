//! The two ways to get shares.

use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::members::wait_until_healed;
use pg_quorum_tests::sql;

use crate::shares::support::*;

#[test]
fn a_volume_created_with_two_shares_works_with_a_zone_down() {
    let (mut cluster, mut ledger) = start("two-shares", 2, plan(2, ""));
    assert_fails(&cluster, "volume create --shares 2", "--without-archive");
    assert_fails(&cluster, "volume create --shares 3", "1, 2, 4, 8 or 16");
    wait_for_shares(&cluster.server, 2, 3);
    let load = start_load(&cluster, &mut ledger);
    cluster.kill_node(0);
    cluster.kill_node(1);
    finish(&mut ledger, load);
    wait_for_shares(&cluster.server, 2, 2);
    assert_eq!(of_shares(&cluster, "serving_zones"), [2, 2]);
    cluster.restart_without_cache();
    check(&cluster.server, &ledger);
}

#[test]
fn an_online_split_from_one_share_to_four_loses_nothing() {
    let with_tokens = Plan {
        plain: false,
        ..plan(4, "")
    };
    let (mut cluster, mut ledger) = start("split", 1, with_tokens);
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM quorum.shares"), "0");
    let load = start_load(&cluster, &mut ledger);
    assert_fails(&cluster, "volume split --shares 2", "--without-archive");
    quorumctl(&cluster, "volume split --shares 2 --without-archive");
    wait_for_shares(&cluster.server, 2, 3);

    let planned = json(&cluster, "volume split --shares 4 --dry-run");
    assert_eq!(planned["steps"].as_array().unwrap().len(), 6, "{planned}");
    assert_eq!(json(&cluster, "volume show")["share_count"], 2);
    for _repeated in 0..2 {
        assert_eq!(json(&cluster, "volume split --shares 4")["share_count"], 4);
    }
    wait_for_shares(&cluster.server, 4, 3);
    wait_until_healed(&cluster.server, &[]);
    finish(&mut ledger, load);
    print!("{}", quorumctl(&cluster, "volume show"));
    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
}
