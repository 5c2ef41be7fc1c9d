//! Upgrades while server and nodes are down, with the certificates and the token of the earlier release.

use std::time::Duration;

use deployment::{Binaries, Release, ShutdownMode};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::sample::{self, Sample};

use crate::upgrade::releases;

fn start(release: Release) -> Cluster {
    println!("from {}", release.commit);
    let binaries = Some(release.binaries());
    Cluster::start_with(
        "upgrade",
        Plan {
            binaries,
            ..sample::plan()
        },
    )
}

fn start_upgraded(cluster: &mut Cluster) {
    cluster.install(&Binaries::locate());
    (0..6).for_each(|node| cluster.start_node(node));
    cluster.start_server();
}

#[test]
fn an_upgrade_after_a_clean_stop_keeps_everything() {
    for release in releases() {
        let mut cluster = start(release);
        let sample = Sample::write(&cluster);
        cluster.server.stop(ShutdownMode::Fast).unwrap();
        (0..6).for_each(|node| cluster.stop_node(node));
        start_upgraded(&mut cluster);
        sample.check_volume(&cluster);
        sample.check_unlogged(&cluster);
        sample.check_on_nodes(&mut cluster);
    }
}

#[test]
fn an_upgrade_after_everything_was_killed_under_load_keeps_every_commit() {
    for release in releases() {
        let mut cluster = start(release);
        let mut ledger = Ledger::prepare(&cluster.server, 2);
        let load = ledger.start(&cluster.server, 4);
        // The nodes' logs end at different places.
        for node in 0..3 {
            load.wait_for_progress(500, Duration::from_secs(120));
            cluster.kill_node(node);
        }
        load.ask_to_stop();
        cluster.server.kill_everything().unwrap();
        (3..6).for_each(|node| cluster.kill_node(node));
        ledger.finish(load);
        start_upgraded(&mut cluster);
        ledger.check(&mut cluster.connect());
        cluster.restart_without_cache();
        ledger.check(&mut cluster.connect());
        check_everything(&cluster.server);
        println!(
            "all {} acknowledged transactions are there",
            ledger.acknowledged.len()
        );
    }
}
