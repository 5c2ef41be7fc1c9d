//! Random failures of random disks under a load that remembers what was acknowledged to it.

use std::time::{Duration, Instant};

use deployment::Settings;
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::is_full;
use pg_quorum_tests::ledger::{Ledger, Load};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::seq::index::sample;

use crate::machine::disks::{ClusterOnDisks, random};

/// How long a load may take to continue after its disks have recovered.
const RECOVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
enum Failure {
    /// Writes do not return for some seconds.
    NodesFreeze,
    /// Less than a megabyte is free for some seconds.
    NodesFill,
    /// The disks of one or two nodes fail, and are then checked and mounted again.
    NodesFail,
    ServerFreezes,
    ServerFills,
    ServerFails,
}

impl Failure {
    const ALL: [Failure; 6] = [
        Failure::NodesFreeze,
        Failure::NodesFill,
        Failure::NodesFail,
        Failure::ServerFreezes,
        Failure::ServerFills,
        Failure::ServerFails,
    ];
}

#[test]
fn what_was_acknowledged_is_there_whatever_disks_do() {
    let rounds = if is_full() { 300 } else { 6 };
    let mut random = random();
    let settings = Settings::default()
        .with("shared_buffers", "4MB")
        .with("max_wal_size", "64MB")
        .with("autovacuum_naptime", "1s");
    let mut machine = ClusterOnDisks::start("disks", settings);
    let mut ledger = Ledger::prepare(&machine.cluster.server, 1);
    let mut failures = Vec::new();
    for round in 1..=rounds {
        if failures.is_empty() {
            failures = Failure::ALL.to_vec();
            failures.shuffle(&mut random);
        }
        let failure = failures.pop().expect("filled above");
        println!("round {round} of {rounds}: {failure:?}");
        let began = Instant::now();
        let load = ledger.start(&machine.cluster.server, 3);
        load.wait_for_progress(100, RECOVERY);
        strike(&mut machine, failure, &load, &mut random);
        load.wait_for_progress(100, RECOVERY);
        ledger.finish(load);
        ledger.check(&mut machine.cluster.connect());
        machine.cluster.wait_until_caught_up();
        check_nodes(&machine);
        println!("  well again and checked after {:.1?}", began.elapsed());
    }
    check_everything(&machine.cluster.server);
}

fn strike(machine: &mut ClusterOnDisks, failure: Failure, load: &Load, random: &mut StdRng) {
    let pause = Duration::from_millis(random.random_range(200..6000));
    let wait = || std::thread::sleep(pause);
    match failure {
        Failure::NodesFreeze => {
            let disks = some(&machine.nodes, 6, random);
            disks.iter().for_each(|disk| disk.freeze());
            wait();
            disks.iter().for_each(|disk| disk.thaw());
        }
        Failure::NodesFill => {
            let disks = some(&machine.nodes, 6, random);
            let left = random.random_range(0..1 << 20);
            disks.iter().for_each(|disk| disk.fill(left));
            wait();
            disks.iter().for_each(|disk| disk.free());
        }
        Failure::NodesFail => {
            let count = random.random_range(1..=2);
            let chosen = sample(random, machine.nodes.len(), count).into_vec();
            chosen.iter().for_each(|index| machine.nodes[*index].shut_down());
            load.wait_for_progress(100, RECOVERY);
            for index in chosen {
                machine.cluster.kill_node(index);
                machine.nodes[index].remount();
                machine.cluster.start_node(index);
            }
        }
        Failure::ServerFreezes => {
            machine.server.freeze();
            wait();
            machine.server.thaw();
        }
        Failure::ServerFills => {
            machine.server.fill(random.random_range(0..1 << 20));
            wait();
            machine.server.free();
        }
        Failure::ServerFails => {
            machine.server.shut_down();
            wait();
            machine.cluster.server.kill_everything().expect("kill the server");
            machine.server.remount();
            machine.cluster.start_server();
        }
    }
}

fn some<'a>(disks: &'a [LoopDisk], most: usize, random: &mut StdRng) -> Vec<&'a LoopDisk> {
    let count = random.random_range(1..=most);
    sample(random, disks.len(), count)
        .into_iter()
        .map(|index| &disks[index])
        .collect()
}

/// Checks that every node votes again and can build every page.
fn check_nodes(machine: &ClusterOnDisks) {
    for node in machine.cluster.status() {
        assert_eq!(node.error, None, "{node:?}");
        assert_eq!(node.state.as_deref(), Some("active"), "{node:?}");
        assert_eq!(node.pages_unbuildable, 0, "{node:?}");
    }
}
