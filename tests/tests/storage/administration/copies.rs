//! Lost copies are noticed and replaced.

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::members::{member_on, wait_until_healed};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};

use crate::administration::tool::{PATIENCE, assert_fails, json, run};

fn start(name: &str, replace_after: &str) -> Cluster {
    let plan = Plan {
        settings: Settings::default().with("pg_quorum.replace_after", replace_after),
        ..Plan::default()
    };
    let cluster = Cluster::start_with(name, plan);
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    wait_until_healed(&cluster.server, &[]);
    cluster
}

/// The new machine has the old name, an empty disk and another address.
fn replace_machine(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].port = free_ports(1);
    cluster.wipe_node(node);
}

#[test]
fn a_new_machine_with_the_old_name_gets_the_copy() {
    let mut cluster = start("same-name", "2s");
    let gone = member_on(&cluster, 0).unwrap();
    replace_machine(&mut cluster, 0);
    cluster.announce_nodes();
    wait_for("the member is replaced", PATIENCE, || {
        member_on(&cluster, 0) != Some(gone)
    });
    wait_until_healed(&cluster.server, &[gone]);

    cluster.server.stop(ShutdownMode::Fast).unwrap();
    replace_machine(&mut cluster, 2);
    assert!(
        run(&cluster, "heal --replace-after 1s")
            .unwrap()
            .contains("healed")
    );
    run(&cluster, "node status").unwrap();
}

#[test]
fn no_check_passes_while_a_copy_is_missing_or_a_volume_is_skipped() {
    const CHECKS: [&str; 4] = [
        "node status",
        "volume list",
        "volume show",
        "heal --replace-after 0",
    ];
    let mut cluster = start("missing-copy", "-1");
    replace_machine(&mut cluster, 0);
    for check in CHECKS {
        assert_fails(&cluster, check, "5 of 6 copies");
    }
    run(&cluster, "node replace az1-1").unwrap();
    for check in CHECKS {
        run(&cluster, check).unwrap();
    }

    let clone = json(&cluster, "volume clone");
    let token = clone["token"].as_str().unwrap();
    std::fs::write(token, "damaged").unwrap();
    for check in ["node status", "volume list", "heal"] {
        assert_fails(&cluster, check, token);
    }
    std::fs::remove_file(token).unwrap();
    assert_fails(&cluster, "heal", "no token");
    run(
        &cluster,
        &format!("--volume {} heal", clone["original"].as_str().unwrap()),
    )
    .unwrap();
}
