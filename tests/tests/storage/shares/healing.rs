//! Voters and page members are replaced.

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::members::{member_on, wait_until_healed};

use crate::shares::support::*;

/// Returns the nodes of a voter and of a page member.
fn voter_and_page_member(cluster: &Cluster, az: &str) -> [usize; 2] {
    let holders = ["1/4", "2/4"].map(|share| holder(cluster, az, share));
    assert_eq!(holders.map(|(_, is_voter)| is_voter), [true, false]);
    holders.map(|(node, _)| node)
}

#[test]
fn dead_and_emptied_voters_and_page_members_are_replaced_under_load() {
    let mut plan = plan(4, "");
    plan.settings = plan.settings.with("pg_quorum.replace_after", "15s");
    let (mut cluster, mut ledger) = start("shares-heal", 4, plan);
    let load = start_load(&cluster, &mut ledger);

    let emptied = voter_and_page_member(&cluster, "az1");
    let gone = emptied.map(|node| member_on(&cluster, node).unwrap());
    emptied.iter().for_each(|node| cluster.wipe_node(*node));
    wait_until_healed(&cluster.server, &gone);
    assert_eq!(voter_and_page_member(&cluster, "az1"), emptied);

    let dead = voter_and_page_member(&cluster, "az2");
    let gone = dead.map(|node| member_on(&cluster, node).unwrap());
    cluster.add_node("az2", &[]);
    cluster.add_node("az2", &[]);
    cluster.announce_nodes();
    dead.iter().for_each(|node| cluster.kill_node(*node));
    wait_until_healed(&cluster.server, &gone);
    wait_for_shares(&cluster.server, 4, 3);

    // Only new members have two of the shares now.
    cluster
        .zone("az3")
        .iter()
        .for_each(|node| cluster.kill_node(*node));
    finish(&mut ledger, load);
    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
}

#[test]
fn drain_replace_and_heal_move_voters_and_page_members() {
    let (mut cluster, mut ledger) = start("shares-drain", 4, plan(4, ""));
    let load = start_load(&cluster, &mut ledger);
    for node in voter_and_page_member(&cluster, "az1") {
        let drain = format!("node drain {}", cluster.nodes[node].name);
        assert!(
            !json(&cluster, &drain)[0]["is_well"].as_bool().unwrap(),
            "there is no spare"
        );
        let spare = cluster.add_node("az1", &[]);
        let said = quorumctl(&cluster, &drain);
        assert!(
            said.contains(&format!("to {}", cluster.nodes[spare].name)),
            "{said}"
        );
        assert_eq!(member_on(&cluster, node), None);
    }
    finish(&mut ledger, load);

    cluster.server.stop(ShutdownMode::Fast).unwrap();
    let (dead, emptied) = (holder(&cluster, "az2", "2/4").0, holder(&cluster, "az2", "3/4").0);
    cluster.kill_node(dead);
    assert_fails(&cluster, "volume show", &cluster.nodes[dead].name);
    cluster.add_node("az2", &[]);
    quorumctl(&cluster, &format!("node replace {}", cluster.nodes[dead].name));
    cluster.wipe_node(emptied);
    assert_eq!(json(&cluster, "heal")[0]["result"], "healed");
    assert_eq!(json(&cluster, "heal")[0]["result"], "healthy");
    assert_eq!(of_shares(&cluster, "serving_zones"), [3; 4]);

    cluster
        .zone("az3")
        .iter()
        .for_each(|node| cluster.kill_node(*node));
    std::fs::remove_dir_all(&cluster.server.pgdata).unwrap();
    cluster.create_compute();
    cluster.start_server();
    check(&cluster.server, &ledger);
}
