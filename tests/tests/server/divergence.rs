//! Logs that end in different places, with tails that the next epoch discards.
//!
//! Nodes are paused one after another while a load runs, so that each has received a different part of the log. Then
//! the server dies, and the paused nodes die with the data that was waiting in their sockets. Records that fewer than
//! four nodes hold may have to be cut when the next compute attaches, and the counters show that this happened. The
//! nodes run with a disk that loses unsynced data on `kill -9`, since the kernel would keep it.

use std::thread::JoinHandle;
use std::time::Duration;

use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::{Client, NoTls};

const POSITION: &str = "SELECT pg_current_wal_insert_lsn()";

/// Starts sessions that write WAL without a commit to wait for, until their server dies. They make the tails grow where
/// commits do not. Each writes less than the amount at which a session is held back, and stays open.
fn write_without_committing(cluster: &Cluster) -> JoinHandle<()> {
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE IF NOT EXISTS never_committed (a int, b text)",
    );
    let uri = cluster.server.uri();
    std::thread::spawn(move || {
        let write =
            "BEGIN; INSERT INTO never_committed SELECT g, repeat('x', 200) FROM generate_series(1, 100) g";
        let mut open = Vec::new();
        while let Ok(mut client) = Client::connect(&uri, NoTls)
            && client.batch_execute(write).is_ok()
        {
            open.push(client);
            std::thread::sleep(Duration::from_millis(20));
        }
    })
}

#[test]
fn tails_that_diverge_are_cut_and_nothing_acknowledged_is_in_them() {
    let plan = Plan {
        node_flags: vec!["--test-lossy-disk".to_owned()],
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("divergence", plan);
    let mut ledger = Ledger::prepare(&cluster.server, 2);
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION IF NOT EXISTS pg_quorum");
    let is_beyond = |node: &str, lsn: &str| {
        format!("SELECT count(*) FROM quorum.segments WHERE node = '{node}' AND scl > '{lsn}'")
    };
    let rounds = if is_full() { 20 } else { 4 };
    for round in 0..rounds {
        let load = ledger.start(&cluster.server, 8);
        load.wait_for_progress(300, Duration::from_secs(60));
        let mut observer = cluster.connect();
        // Reads the catalogs while the nodes answer.
        let position = sql::value(&mut observer, POSITION);
        sql::value(&mut observer, &is_beyond("", &position));
        let writer = write_without_committing(&cluster);
        std::thread::sleep(Duration::from_millis(300));
        // Pauses all nodes but one, at different moments. Another one is ahead in each round. With three paused,
        // nothing more is acknowledged, and the last one continues to receive records that the others never had.
        let ahead = round % 6;
        let others: Vec<usize> = (1..6).map(|step| (ahead + step) % 6).collect();
        for other in &others {
            cluster.pause_node(*other);
            std::thread::sleep(Duration::from_millis(30));
        }
        let has_tail = is_beyond(&cluster.nodes[ahead].name, &sql::value(&mut observer, POSITION));
        wait_for("one node is ahead", Duration::from_secs(60), || {
            sql::value(&mut observer, &has_tail) == "1"
        });
        cluster.burn_compute();
        writer.join().expect("the sessions that write without committing");
        for other in &others {
            cluster.kill_node(*other);
        }
        // In every other round, the new compute does not see the node that is ahead, so the node's tail must be cut
        // later.
        let hides_the_longest = round % 2 == 0;
        if hides_the_longest {
            cluster.pause_node(ahead);
        }
        for other in &others {
            cluster.start_node(*other);
        }
        cluster.create_compute();
        cluster.start_server();
        load.wait_for_progress(50, Duration::from_secs(60));
        cluster.resume_node(ahead);
        load.wait_for_progress(50, Duration::from_secs(60));
        ledger.finish(load);
        ledger.check(&mut cluster.connect());
        cluster.wait_until_caught_up();
    }
    check_everything(&cluster.server);
    let status = cluster.status();
    let cuts: u64 = status.iter().map(|node| node.tail_cuts).sum();
    let bytes: u64 = status.iter().map(|node| node.cut_bytes).sum();
    println!("{cuts} tails were cut in {rounds} rounds, {bytes} bytes of log in all");
    assert!(
        cuts >= rounds as u64 / 2,
        "a tail of a node that was hidden was not cut: the test did not make what it is for"
    );
}

/// All nodes lose power at the same time. Everything acknowledged had been synced on four of them.
#[test]
fn a_power_failure_of_all_nodes_and_the_server_loses_nothing() {
    let plan = Plan {
        node_flags: vec!["--test-lossy-disk".to_owned()],
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("power-failure", plan);
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let rounds = if is_full() { 10 } else { 2 };
    for _ in 0..rounds {
        let load = ledger.start(&cluster.server, 8);
        load.wait_for_progress(500, Duration::from_secs(60));
        for index in 0..6 {
            cluster.kill_node(index);
        }
        cluster.burn_compute();
        for index in 0..6 {
            cluster.start_node(index);
        }
        cluster.create_compute();
        cluster.start_server();
        load.wait_for_progress(1, Duration::from_secs(60));
        ledger.finish(load);
        ledger.check(&mut cluster.connect());
    }
    check_everything(&cluster.server);
}
