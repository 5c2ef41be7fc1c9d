//! Clones: what they have from their original, and that neither disturbs the other.

use std::fs;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan, parse_lsn};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{checks, is_full, members, replica, sql, wait_for};
use serde::Deserialize;
use types::Lsn;

const PATIENCE: Duration = Duration::from_secs(120);
const ROWS: &str = "SELECT string_agg(a::text, ' ' ORDER BY a) FROM t";
const SYSTEM_IDENTIFIER: &str = "SELECT system_identifier FROM pg_control_system()";

/// The output of `quorumctl volume clone --json`.
#[derive(Deserialize)]
struct Cloned {
    volume: String,
    original: String,
    lsn: u64,
    system_identifier: u64,
    token: String,
    missing_nodes: Vec<String>,
}

fn quorumctl(cluster: &Cluster, arguments: &str) -> anyhow::Result<String> {
    capture(cluster.quorumctl().args(arguments.split_whitespace()))
}

fn clone(cluster: &Cluster, flags: &str) -> Cloned {
    let printed =
        quorumctl(cluster, &format!("--json volume clone {flags}")).expect("quorumctl volume clone");
    serde_json::from_str(&printed).expect("a clone as JSON")
}

fn assert_refused(cluster: &Cluster, flags: &str, words: &str) -> String {
    let error = quorumctl(cluster, &format!("volume clone {flags}")).expect_err("a refusal");
    let error = format!("{error:#}");
    assert!(error.contains(words), "{error}");
    error
}

impl Cloned {
    /// Creates a data directory with this command of `quorumctl`, and starts its server.
    fn start(&self, cluster: &Cluster, command: &str) -> Server {
        let port = free_ports(1);
        let name = format!("clone-{port}");
        let server = Server {
            pgdata: cluster.layout.compute(&name),
            log: cluster.layout.compute_log(&name),
            port,
            ..cluster.server.clone()
        };
        quorumctl(
            cluster,
            &format!(
                "--volume {} {command} -D {}",
                self.volume,
                server.pgdata.display()
            ),
        )
        .expect(command);
        server.trust_loopback().expect("write pg_hba.conf");
        server
            .configure(
                &Settings::local(port, &cluster.layout.sockets()).with("max_logical_replication_workers", 4),
            )
            .expect("write postgresql.conf");
        server.start().expect("start the clone's server");
        server
    }

    fn start_writer(&self, cluster: &Cluster) -> Server {
        self.start(cluster, "compute create")
    }
}

fn value(server: &Server, query: &str) -> String {
    sql::value(&mut sql::connect(&server.uri()), query)
}

fn execute(server: &Server, statements: &str) {
    sql::execute(&mut sql::connect(&server.uri()), statements);
}

fn delete(cluster: &Cluster, server: &Server, volume: &str) {
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    quorumctl(cluster, &format!("--volume {volume} volume delete --yes")).expect("quorumctl volume delete");
}

fn restart_nodes(cluster: &mut Cluster) {
    for node in 0..cluster.nodes.len() {
        cluster.kill_node(node);
        cluster.start_node(node);
    }
}

fn with_node_flags(flags: &str) -> Plan {
    Plan {
        node_flags: flags.split(' ').map(str::to_owned).collect(),
        ..Plan::default()
    }
}

/// Returns pgbench's scale. At full length that is 10 GB, or a seventh of the free space.
fn scale(cluster: &Cluster) -> i32 {
    const BYTES_PER_SCALE: u64 = 15 << 20;
    let free = pgdata::available_bytes(&cluster.layout.root).expect("the free space");
    if is_full() {
        ((free / 7).min(10 << 30) / BYTES_PER_SCALE).max(1) as i32
    } else {
        1
    }
}

#[test]
fn a_clone_under_full_load_has_all_that_was_acknowledged() {
    let mut cluster = Cluster::start_with(
        "clone-load",
        with_node_flags("--test-lossy-disk --log-retention-bytes 0"),
    );
    execute(&cluster.server, "CREATE EXTENSION pg_quorum");
    let mut ledger = Ledger::prepare(&cluster.server, scale(&cluster));
    let load = ledger.start(&cluster.server, 8);
    load.wait_for_progress(if is_full() { 50_000 } else { 200 }, 5 * PATIENCE);
    let before = load.acknowledged_transactions();
    let cloned = clone(&cluster, "");
    ledger.finish(load);
    assert_eq!(ledger.failed, Vec::<String>::new());
    assert!(
        ledger.unknown.is_empty(),
        "the original's sessions were disturbed"
    );

    // Both go on.
    let mut clones_ledger = ledger.of_clone(before);
    let load = ledger.start(&cluster.server, 2);
    let server = cloned.start_writer(&cluster);
    let clones_load = clones_ledger.start(&server, 2);
    clones_load.wait_for_progress(100, PATIENCE);
    ledger.finish(load);
    clones_ledger.finish(clones_load);
    value(&cluster.server, "SELECT quorum.drop_cache()");
    ledger.check(&mut cluster.connect());

    delete(&cluster, &cluster.server, &cloned.original);
    let lost = members::membership(&server)
        .members
        .into_iter()
        .find(|member| member.node.0 == cluster.nodes[0].name);
    cluster.wipe_node(0);
    members::wait_until_healed(&server, &[lost.expect("a member on the first node").segment]);
    // From here on, nothing works without the new member.
    cluster.kill_node(2);
    cluster.kill_node(4);
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let server = cloned.start_writer(&cluster);
    clones_ledger.check(&mut sql::connect(&server.uri()));
    checks::check_amcheck(&server);
}

#[test]
fn neither_sees_the_others_later_writes() {
    let mut cluster = Cluster::start_with("clone-apart", with_node_flags("--test-lossy-disk"));
    let original = cluster.server.clone();
    let location = cluster.layout.root.join("tablespace");
    original
        .account
        .create_dir(&location)
        .expect("create the location");
    execute(
        &original,
        &format!("CREATE TABLESPACE far LOCATION '{}'", location.display()),
    );
    execute(&original, "CREATE TABLE t TABLESPACE far AS SELECT 1 a");
    let first = clone(&cluster, "--name first");
    execute(&original, "INSERT INTO t VALUES (2)");
    wait_for("the clone is listed", PATIENCE, || {
        quorumctl(&cluster, "volume list").is_ok_and(|list| list.contains(&first.volume))
    });

    // Readers need no writer to come first.
    let identifier = first.system_identifier.to_string();
    assert_ne!(value(&original, SYSTEM_IDENTIFIER), identifier);
    for command in ["volume export", "replica create --priority 0 --primary port=1"] {
        let reader = first.start(&cluster, command);
        assert_eq!(value(&reader, ROWS), "1", "{command}");
        assert_eq!(value(&reader, SYSTEM_IDENTIFIER), identifier);
        reader.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
    }
    let server = first.start_writer(&cluster);
    assert!(
        !fs::read_to_string(&server.log)
            .expect("read the log")
            .contains("waiting for the lease")
    );
    execute(&server, "INSERT INTO t VALUES (3); CHECKPOINT");
    let second = clone(&cluster, "--volume first");
    execute(&server, "INSERT INTO t VALUES (4)");
    server.kill_everything().expect("kill the server");
    server.start().expect("start after a crash");
    assert_eq!(value(&server, ROWS), "1 3 4");
    cluster.restart_without_cache();
    assert_eq!(value(&original, ROWS), "1 2");

    // The clone of a clone outlives both.
    delete(&cluster, &original, &first.original);
    delete(&cluster, &server, "first");
    restart_nodes(&mut cluster);
    assert_eq!(value(&second.start_writer(&cluster), ROWS), "1 3");
}

#[test]
fn slots_and_subscriptions_do_not_go_on_in_a_clone() {
    const SUBSCRIPTION: &str = "SELECT (subenabled, subslotname) FROM pg_subscription";
    let settings = Settings::default()
        .with("wal_level", "logical")
        .with("wal_retrieve_retry_interval", "100ms");
    let cluster = Cluster::start_with(
        "clone-slots",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    let original = &cluster.server;
    execute(original, "CREATE DATABASE publisher");
    let uri = original.database_uri("publisher");
    let mut publisher = sql::connect(&uri);
    sql::execute(
        &mut publisher,
        "CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t",
    );
    sql::execute(
        &mut publisher,
        "SELECT pg_create_logical_replication_slot(name, 'pgoutput') FROM unnest('{s,own}'::name[]) name",
    );
    execute(original, "CREATE TABLE t (a int)");
    // The original's worker does not start, so nothing else keeps a clone's from using the slot.
    let set_workers = |workers: u32| {
        original
            .configure(&Settings::default().with("max_logical_replication_workers", workers))
            .expect("write postgresql.conf");
        original
            .stop(ShutdownMode::Fast)
            .and_then(|()| original.start())
            .expect("restart");
    };
    set_workers(0);
    execute(
        original,
        &format!(
            "CREATE SUBSCRIPTION s CONNECTION '{uri}' PUBLICATION p WITH (create_slot = false, copy_data = false)"
        ),
    );
    sql::execute(&mut sql::connect(&uri), "INSERT INTO t VALUES (1)");
    let wait_for_row =
        |server: &Server| replica::wait_until(&mut sql::connect(&server.uri()), "SELECT count(*) = 1 FROM t");

    let cloned = clone(&cluster, "");
    let server = cloned.start_writer(&cluster);
    wait_for("the subscription is disabled", PATIENCE, || {
        value(&server, SUBSCRIPTION) == "(f,)"
    });
    assert_eq!(value(&server, "SELECT count(*) FROM pg_replication_slots"), "0");
    assert_eq!(value(&server, ROWS), "");

    // What the user enables stays enabled in a new directory.
    execute(
        &server,
        "ALTER SUBSCRIPTION s SET (slot_name = 'own'); ALTER SUBSCRIPTION s ENABLE",
    );
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let server = cloned.start_writer(&cluster);
    wait_for_row(&server);
    replica::wait_until(
        &mut cluster.connect(),
        "SELECT active FROM pg_replication_slots WHERE slot_name = 'own'",
    );
    assert_eq!(value(&server, SUBSCRIPTION), "(t,own)");
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");

    // A subscription without a worker is dropped without its slot.
    execute(original, "ALTER SUBSCRIPTION s DISABLE");
    execute(&clone(&cluster, "").start_writer(&cluster), "DROP SUBSCRIPTION s");
    execute(original, "ALTER SUBSCRIPTION s ENABLE");
    set_workers(2);
    wait_for_row(original);
}

/// Whether a node keeps a snapshot of the cluster's own volume.
fn has_snapshot(cluster: &Cluster, node: usize) -> bool {
    let segment = cluster.status().swap_remove(node).segment.expect("a segment");
    let kept = fs::read_dir(
        cluster.nodes[node]
            .data()
            .join(format!("segments/{segment}/backtrack")),
    );
    kept.is_ok_and(|names| names.flatten().any(|name| name.file_name() != "new"))
}

#[test]
fn a_clone_goes_back_to_any_lsn_that_is_kept() {
    let mut cluster = Cluster::start_with(
        "clone-until",
        with_node_flags("--backtrack-seconds 3600 --log-retention-bytes 0"),
    );
    wait_for("every node has a snapshot", PATIENCE, || {
        (0..6).all(|node| has_snapshot(&cluster, node))
    });
    execute(&cluster.server, "CREATE TABLE t AS SELECT 1 a");
    let end = value(
        &cluster.server,
        "SELECT pg_logical_emit_message(false, 'before the mistake', '')",
    );
    let end = parse_lsn(&end).expect("an LSN");
    execute(&cluster.server, "DROP TABLE t");
    let until = format!("--until {}", Lsn(end + 9));
    let recent = clone(&cluster, &until);

    // The nodes turn the log into pages before they copy a database. Then they would trim the file that the clone has closed.
    execute(&cluster.server, "SELECT pg_switch_wal()");
    let mut client = cluster.connect();
    for statement in [
        "SET allow_in_place_tablespaces = on",
        "CREATE TABLESPACE other LOCATION ''",
        "ALTER DATABASE template1 SET TABLESPACE other",
    ] {
        sql::execute(&mut client, statement);
    }
    wait_for("the table's pages are gone", PATIENCE, || {
        cluster.status().iter().all(|node| node.applied_lsn > end + 9)
    });
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    restart_nodes(&mut cluster);
    for cloned in [recent, clone(&cluster, &until)] {
        assert_eq!(cloned.lsn, end);
        let server = cloned.start_writer(&cluster);
        execute(&server, "INSERT INTO t VALUES (2)");
        assert_eq!(value(&server, ROWS), "1 2");
    }

    assert_refused(&cluster, "--until FF/100", "has not been reached");
    let words = "the oldest possible LSN is ";
    let error = assert_refused(&cluster, "--until 0/100", words);
    let oldest = error
        .split(words)
        .nth(1)
        .and_then(|rest| rest.split_whitespace().next())
        .expect("an LSN");
    let server = clone(&cluster, &format!("--until {oldest}")).start_writer(&cluster);
    assert_eq!(value(&server, "SELECT to_regclass('t')"), "");

    // Snapshots give way to the log.
    cluster.start_server();
    cluster.kill_node(0);
    cluster.start_node_with(
        0,
        &with_node_flags("--backtrack-seconds 3600 --test-disk-quota-bytes 1").node_flags,
    );
    execute(
        &cluster.server,
        "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 2000000))",
    );
    wait_for("the full node has no snapshot", PATIENCE, || {
        !has_snapshot(&cluster, 0)
    });
    assert!(has_snapshot(&cluster, 1));
}

#[test]
fn a_clone_needs_four_nodes_and_its_own_token_and_leaves_nothing_otherwise() {
    let mut cluster = Cluster::start("clone-faults");
    execute(
        &cluster.server,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t AS SELECT 1 a",
    );
    let pki = cluster.layout.pki().display().to_string();
    quorumctl(
        &cluster,
        &format!(
            "--volume {} pki token --dir {pki} --name reader --role reader",
            uuid::Uuid::new_v4()
        ),
    )
    .expect("quorumctl pki token");
    assert_refused(
        &cluster,
        &format!("--clone-token {pki}/reader.token"),
        "only permits reading",
    );
    cluster.wait_until_caught_up();
    for node in [0, 1, 2] {
        cluster.kill_node(node);
    }
    assert_refused(&cluster, "--name copy", "needs four of the volume's six segments");
    wait_for("the attempt has left no files", PATIENCE, || {
        let mut find = std::process::Command::new("find");
        find.args(cluster.nodes.iter().map(deployment::NodeProcess::data))
            .args(["-name", "derived"]);
        capture(&mut find).is_ok_and(|found| found.lines().count() == 6)
    });

    cluster.start_node(2);
    execute(&cluster.server, "INSERT INTO t VALUES (2)");
    let cloned = clone(&cluster, "--name copy");
    assert_eq!(cloned.missing_nodes, ["az1-1", "az1-2"]);
    assert_refused(&cluster, "--name copy", "already exists");
    assert_refused(
        &cluster,
        &format!("--clone-token {}", cloned.token),
        "already exists",
    );
    let server = cloned.start_writer(&cluster);
    execute(&server, "INSERT INTO t VALUES (3)");
    assert_eq!(value(&server, ROWS), "1 2 3");
    cluster.start_node(0);
    cluster.start_node(1);
    members::wait_until_healed(&server, &[]);
}

mod full_length {
    use super::*;

    /// The commands race with a crash of the writer and with the replacement of a member.
    #[test]
    fn clones_across_takeovers_and_replacements_have_all_that_was_acknowledged() {
        let mut cluster = Cluster::start("clone-races");
        let original = cluster.server.clone();
        execute(&original, "CREATE EXTENSION pg_quorum");
        let mut ledger = Ledger::prepare(&original, 1);
        for node in [0, 3] {
            let load = ledger.start(&original, 4);
            load.wait_for_progress(100, PATIENCE);
            let lost = members::member_on(&cluster, node).expect("a member");
            cluster.wipe_node(node);
            let clones = std::thread::scope(|scope| {
                scope.spawn(|| {
                    original
                        .kill_everything()
                        .and_then(|()| original.start())
                        .expect("restart")
                });
                [(); 3].map(|()| (load.acknowledged_transactions(), clone(&cluster, "")))
            });
            ledger.finish(load);
            for (before, cloned) in clones {
                let server = cloned.start_writer(&cluster);
                ledger.of_clone(before).check(&mut sql::connect(&server.uri()));
                delete(&cluster, &server, &cloned.volume);
            }
            members::wait_until_healed(&original, &[lost]);
        }
    }
}
