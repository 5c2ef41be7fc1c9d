//! Real servers and nodes under pgbench's transactions and a list-append workload. In each round a member is lost, and a second
//! fault strikes while it is replaced. The full length is 30 minutes.
//!
//! `PG_QUORUM_TEST_SEED` repeats a run's decisions (not the operating system's).

mod lists;
mod network;

use std::thread::sleep;
use std::time::{Duration, Instant};

use deployment::Settings;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::members::{member_on, stop_and_compare_pages, wait_until_healed};
use pg_quorum_tests::{checks, is_full, seed, sql};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use self::lists::Lists;
use self::network::Partition;

const PATIENCE: Duration = Duration::from_secs(120);
/// With this flag, a node that is killed loses what it has not synced.
const LOSSY: &str = "--test-lossy-disk";

/// The way in which a member is lost.
#[derive(Clone, Copy, Debug)]
enum Loss {
    Wiped,
    Dead,
    DiskFull,
    CutOff,
}

/// A fault that passes.
#[derive(Clone, Copy, Debug)]
enum Fault {
    KillNodes(usize),
    PauseNodes(usize),
    LoseRequests(usize),
    LoseReplies(usize),
    KillServer,
    BurnServer,
}

const LOSSES: [Loss; 4] = [Loss::Wiped, Loss::Dead, Loss::DiskFull, Loss::CutOff];
const FAULTS: [Fault; 9] = [
    Fault::KillNodes(1),
    Fault::KillNodes(3),
    Fault::KillNodes(8),
    Fault::PauseNodes(1),
    Fault::PauseNodes(3),
    Fault::LoseRequests(3),
    Fault::LoseReplies(3),
    Fault::KillServer,
    Fault::BurnServer,
];

#[test]
fn nothing_acknowledged_is_lost_while_members_are_replaced_among_faults() {
    network::isolated(campaign);
}

fn campaign() {
    let mut random = StdRng::seed_from_u64(seed());
    let settings = Settings::default()
        .with("pg_quorum.replace_after", "3s")
        .with("pg_quorum.cache_size", "16MB")
        .with("shared_buffers", "4MB");
    let plan = Plan {
        warms_cache: true,
        plain: true,
        node_flags: vec![LOSSY.to_owned()],
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("chaos", plan);
    for az in ["az1", "az2", "az3"] {
        cluster.add_node(az, &[]);
    }
    cluster.announce_nodes();
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    let mut ledger = Ledger::prepare(&cluster.server, 2);
    let load = ledger.start(&cluster.server, 2);
    let mut lists = Lists::start(&cluster.server.uri());

    let end = Instant::now() + Duration::from_mins(if is_full() { 30 } else { 0 });
    let mut rounds = 0;
    while rounds < LOSSES.len() || Instant::now() < end {
        round(&mut cluster, LOSSES[rounds % LOSSES.len()], &mut random);
        load.wait_for_progress(100, PATIENCE);
        rounds += 1;
    }

    ledger.finish(load);
    lists.stop();
    strike(&mut cluster, Fault::BurnServer, &[], Duration::ZERO);
    ledger.check(&mut cluster.connect());
    let items = lists.check(&mut cluster.connect());
    checks::check_amcheck(&cluster.server);
    wait_until_healed(&cluster.server, &[]);
    let pages = stop_and_compare_pages(&cluster);
    assert!(items > 0 && pages > 0);
    println!(
        "{rounds} replacements, {} acknowledged transactions, {items} list items, {pages} pages equal on all six members",
        ledger.acknowledged.len()
    );
}

fn round(cluster: &mut Cluster, loss: Loss, random: &mut StdRng) {
    wait_until_healed(&cluster.server, &[]);
    let mut others: Vec<usize> = (0..cluster.nodes.len()).collect();
    others.shuffle(random);
    let found = others
        .iter()
        .find_map(|&node| Some((node, member_on(cluster, node)?)));
    let (victim, member) = found.expect("six of the nodes have a member");
    others.retain(|node| *node != victim);
    let fault = *FAULTS.choose(random).expect("there are faults");
    println!(
        "{} {loss:?}, then {fault:?} of {others:?}",
        cluster.nodes[victim].name
    );

    let mut partition = None;
    match loss {
        Loss::Wiped => cluster.wipe_node(victim),
        Loss::Dead => cluster.kill_node(victim),
        Loss::DiskFull => {
            cluster.kill_node(victim);
            cluster.start_node_with(victim, &vec!["--test-disk-quota-bytes=1".to_owned()]);
        }
        Loss::CutOff => partition = Some(Partition::of_requests(cluster.nodes[victim].port)),
    }
    let mut time = |most_ms| Duration::from_millis(random.random_range(0..most_ms));
    sleep(time(5000));
    strike(cluster, fault, &others, time(3000));
    wait_until_healed(&cluster.server, &[member]);
    // The node becomes its zone's spare.
    drop(partition);
    cluster.kill_node(victim);
    cluster.start_node(victim);
}

/// Lets a fault strike the first of `nodes`, and ends it.
fn strike(cluster: &mut Cluster, fault: Fault, nodes: &[usize], length: Duration) {
    let partition = |count: usize, kind: fn(u16) -> Partition| {
        let _partitions = Vec::from_iter(nodes[..count].iter().map(|&node| kind(cluster.nodes[node].port)));
        sleep(length);
    };
    match fault {
        Fault::LoseRequests(count) => partition(count, Partition::of_requests),
        Fault::LoseReplies(count) => partition(count, Partition::of_replies),
        Fault::KillNodes(count) => {
            nodes[..count].iter().for_each(|&node| cluster.kill_node(node));
            sleep(length);
            nodes[..count].iter().for_each(|&node| cluster.start_node(node));
        }
        Fault::PauseNodes(count) => {
            nodes[..count].iter().for_each(|&node| cluster.pause_node(node));
            sleep(length);
            nodes[..count].iter().for_each(|&node| cluster.resume_node(node));
        }
        Fault::KillServer => {
            cluster.server.kill_everything().expect("kill the server");
            cluster.start_server();
        }
        Fault::BurnServer => {
            cluster.burn_compute();
            cluster.create_compute();
            cluster.start_server();
        }
    }
}
