//! Stops, which must end in time and lose nothing, whatever nodes, disks and sessions do meanwhile.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::{is_full, sql};
use rand::seq::SliceRandom;

use crate::machine::disks::{ClusterOnDisks, random};

/// `pg_quorum.shutdown_timeout`, and how much longer a stop may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
const SLACK: Duration = Duration::from_secs(30);

/// Conditions under which the server is stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    /// Three nodes are dead.
    NodesAway,
    /// The three others receive what they are sent, but their disks write nothing.
    NodesSyncNothing,
    /// A load is running, as far ahead of the nodes' index as it may be.
    BulkLoad,
    /// Sessions on replication connections write.
    SqlOnReplicationConnections,
}

/// The sessions come first, because they need a quorum to begin.
const TROUBLES: [Trouble; 4] = [
    Trouble::SqlOnReplicationConnections,
    Trouble::BulkLoad,
    Trouble::NodesAway,
    Trouble::NodesSyncNothing,
];
const AWAY: [usize; 3] = [0, 2, 5];
const FROZEN: [usize; 3] = [1, 3, 4];

/// Returns each mode with each combination of troubles.
fn all_cases() -> Vec<(ShutdownMode, Vec<Trouble>)> {
    let combination = |bits: usize| {
        let chosen = (0..TROUBLES.len()).filter(|index| bits & 1 << index != 0);
        chosen.map(|index| TROUBLES[index]).collect()
    };
    let modes = [ShutdownMode::Fast, ShutdownMode::Immediate, ShutdownMode::Smart];
    let with_each = |mode| (1..1 << TROUBLES.len()).map(move |bits| (mode, combination(bits)));
    modes.into_iter().flat_map(with_each).collect()
}

#[test]
fn every_stop_ends_within_its_timeout_and_loses_nothing() {
    let mut cases = all_cases();
    if !is_full() {
        // The mode that is used most with each trouble alone, and two other cases.
        cases.shuffle(&mut random());
        cases.sort_by_key(|(mode, troubles)| *mode != ShutdownMode::Fast || troubles.len() > 1);
        cases.truncate(TROUBLES.len() + 2);
    }
    let settings = Settings::default()
        // A smart stop would wait for a load whose client has gone.
        .with("client_connection_check_interval", "200ms")
        .with("pg_quorum.max_unindexed_wal", "1MB")
        .with(
            "pg_quorum.shutdown_timeout",
            format!("{}s", SHUTDOWN_TIMEOUT.as_secs()),
        );
    let mut machine = ClusterOnDisks::start("stops", settings);
    let mut ledger = Ledger::prepare(&machine.cluster.server, 1);
    sql::execute(&mut machine.cluster.connect(), "CREATE TABLE written (a int)");
    for (mode, troubles) in cases {
        println!("{mode:?} stop, {troubles:?}");
        stop_in_trouble(&mut machine, &mut ledger, &troubles, mode);
    }
}

fn stop_in_trouble(
    machine: &mut ClusterOnDisks,
    ledger: &mut Ledger,
    troubles: &[Trouble],
    mode: ShutdownMode,
) {
    let load = ledger.start(&machine.cluster.server, 2);
    load.wait_for_progress(50, Duration::from_secs(60));
    let mut writers = Vec::new();
    for trouble in troubles {
        match trouble {
            Trouble::NodesAway => AWAY.iter().for_each(|index| machine.cluster.kill_node(*index)),
            Trouble::NodesSyncNothing => FROZEN.iter().for_each(|index| machine.nodes[*index].freeze()),
            Trouble::BulkLoad => writers.push(write(
                &machine.cluster,
                "",
                "BEGIN; CREATE TABLE bulk:client_id AS SELECT g, md5(g::text) FROM generate_series(1, 300000) g; ROLLBACK;",
            )),
            // A walsender runs any SQL of the simple protocol.
            Trouble::SqlOnReplicationConnections => writers.push(write(
                &machine.cluster,
                "?replication=database",
                "INSERT INTO written SELECT generate_series(1, 100);",
            )),
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    for writer in &mut writers {
        assert!(matches!(writer.try_wait(), Ok(None)), "pgbench has ended");
    }
    if mode == ShutdownMode::Smart {
        // A smart stop waits for the clients, which cannot leave while their commits wait for a quorum.
        recover(machine, troubles);
        writers.drain(..).for_each(end);
        load.ask_to_stop();
    }
    let began = Instant::now();
    machine.cluster.server.stop(mode).expect("pg_ctl stop");
    let took = began.elapsed();
    println!("  stopped after {took:.1?}");
    assert!(took < SHUTDOWN_TIMEOUT + SLACK, "the stop took {took:?}");
    writers.into_iter().for_each(end);
    ledger.finish(load);
    if mode != ShutdownMode::Smart {
        recover(machine, troubles);
    }
    machine.cluster.start_server();
    ledger.check(&mut machine.cluster.connect());
}

fn recover(machine: &mut ClusterOnDisks, troubles: &[Trouble]) {
    if troubles.contains(&Trouble::NodesSyncNothing) {
        FROZEN.iter().for_each(|index| machine.nodes[*index].thaw());
    }
    if troubles.contains(&Trouble::NodesAway) {
        AWAY.iter().for_each(|index| machine.cluster.start_node(*index));
    }
}

/// Starts pgbench, which repeats the statements. `parameters` is the end of its URI.
fn write(cluster: &Cluster, parameters: &str, statements: &str) -> Child {
    let mut pgbench = Command::new(cluster.server.binaries.postgres("pgbench"))
        .args([
            "--no-vacuum",
            "--protocol=simple",
            "--client=2",
            "--time=600",
            "--file=-",
        ])
        .arg(format!("{}{parameters}", cluster.server.uri()))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("start pgbench");
    let mut script = pgbench.stdin.take().expect("a pipe");
    writeln!(script, "{statements}").expect("write the script");
    pgbench
}

fn end(mut writer: Child) {
    // It may have ended with its connection.
    let _ = writer.kill();
    let _ = writer.wait();
}
