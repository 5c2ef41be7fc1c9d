//! The machine with PostgreSQL burns down under load: every process gets a `kill -9`, and the data directory is gone. A
//! new one is made from the nodes, and no acknowledged transaction is missing.

use std::time::{Duration, Instant};

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::{Ledger, Load};
use pg_quorum_tests::{is_full, sql};

const CLIENTS: u32 = 8;

fn scale() -> i32 {
    if is_full() { 20 } else { 2 }
}

/// Lets the load run until there is something to lose, in a full round for half of its minute.
fn run_for_a_while(load: &Load) {
    if is_full() {
        std::thread::sleep(Duration::from_secs(30));
    }
    load.wait_for_progress(1000, Duration::from_secs(120));
}

/// Kills the server and deletes PGDATA under load, attaches a new compute and lets the same load go on there.
fn burn_and_return(cluster: &mut Cluster, ledger: &mut Ledger, load: Load) {
    let acknowledged = load.acknowledged();
    cluster.burn_compute();
    let began = Instant::now();
    cluster.create_compute();
    cluster.start_server();
    load.wait_for_progress(1, Duration::from_secs(60));
    let back = began.elapsed();
    if is_full() {
        load.wait_for_progress(1000, Duration::from_secs(120));
    }
    ledger.finish(load);
    let log = cluster.server_log();
    assert!(
        !log.contains("redo starts at"),
        "a new compute needs no redo pass:\n{log}"
    );
    println!("{acknowledged} transactions acknowledged, then burnt; committing again after {back:.1?}");
    ledger.check(&mut cluster.connect());
}

#[test]
fn nothing_acknowledged_is_lost_when_the_compute_burns_down() {
    let mut cluster = Cluster::start_with(
        "burn",
        Plan {
            warms_cache: true,
            ..Plan::default()
        },
    );
    let mut ledger = Ledger::prepare(&cluster.server, scale());
    let rounds = if is_full() { 10 } else { 2 };
    for round in 1..=rounds {
        println!("round {round} of {rounds}");
        let load = ledger.start(&cluster.server, CLIENTS);
        run_for_a_while(&load);
        burn_and_return(&mut cluster, &mut ledger, load);
        check_everything(&cluster.server);
    }
}

/// Two of the six nodes stay away: any four of them hold everything.
#[test]
fn any_four_nodes_are_enough_to_return_from() {
    let mut cluster = Cluster::start("subsets");
    let mut ledger = Ledger::prepare(&cluster.server, scale());
    let mut pairs: Vec<(usize, usize)> = (0..6)
        .flat_map(|one| (one + 1..6).map(move |other| (one, other)))
        .collect();
    assert_eq!(pairs.len(), 15);
    if !is_full() {
        // A whole zone, and two pairs from different zones.
        pairs.retain(|pair| [(0, 1), (1, 2), (3, 5)].contains(pair));
    }
    for (one, other) in pairs {
        println!(
            "without {} and {}",
            cluster.nodes[one].name, cluster.nodes[other].name
        );
        let load = ledger.start(&cluster.server, CLIENTS);
        run_for_a_while(&load);
        cluster.kill_node(one);
        cluster.kill_node(other);
        burn_and_return(&mut cluster, &mut ledger, load);
        check_everything(&cluster.server);
        cluster.start_node(one);
        cluster.start_node(other);
        cluster.wait_until_caught_up();
    }
}

/// The transactions were prepared under a setting that was only in the old data directory.
#[test]
fn a_new_compute_has_room_for_the_prepared_transactions_of_its_volume() {
    let mut cluster = Cluster::start("prepared");
    sql::execute(
        &mut cluster.connect(),
        "ALTER SYSTEM SET max_prepared_transactions = 7",
    );
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (a int)");
    for number in 1..=3 {
        let prepare = format!("BEGIN; INSERT INTO t VALUES ({number}); PREPARE TRANSACTION 'p{number}'");
        sql::execute(&mut client, &prepare);
    }
    drop(client);
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SHOW max_prepared_transactions"), "7");
    sql::execute(&mut client, "COMMIT PREPARED 'p1'");
    assert_eq!(sql::value(&mut client, "SELECT a FROM t"), "1");
    drop(client);
    // A user may ask for fewer than there are.
    let limit = |value: &str| Settings::default().with("max_prepared_transactions", value);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster
        .server
        .configure(&limit("1"))
        .expect("write postgresql.conf");
    let said = cluster.refused_start();
    assert!(said.contains("the volume has prepared transactions: 2"), "{said}");
    cluster
        .server
        .configure(&limit("2"))
        .expect("write postgresql.conf");
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(&mut client, "COMMIT PREPARED 'p2'");
    sql::execute(&mut client, "ROLLBACK PREPARED 'p3'");
    assert_eq!(sql::value(&mut client, "SELECT sum(a) FROM t"), "3");
}
