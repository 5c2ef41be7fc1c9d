//! Pages that a server fetches in the background: the volume's working set, and the neighbors of misses.

use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::replica::{catch_up, counter, wait_until};
use pg_quorum_tests::{eviction, is_full, replica, sql, wait_for};
use postgres::Client;

/// 2,000 pages with a row each.
const ROWS: &str =
    "WITH (fillfactor = 10) AS SELECT a, repeat('x', 500) AS x FROM generate_series(1, 2000) a";

fn start(name: &str) -> (Cluster, Client) {
    let plan = Plan {
        warms_cache: true,
        settings: eviction::few_buffers()
            .with("allow_in_place_tablespaces", "on")
            .with("pg_quorum.stale_reads_timeout", 0),
        initdb: vec!["--data-checksums"],
        ..Plan::default()
    };
    let cluster = Cluster::start_with(name, plan);
    let mut client = cluster.connect();
    eviction::prepare(&mut client);
    sql::execute(&mut client, &format!("CREATE TABLE t {ROWS}"));
    sql::execute(&mut client, "VACUUM t");
    wait_until_warm(&cluster.server);
    (cluster, client)
}

fn wait_until_warm(server: &Server) {
    wait_for("the cache is warm", Duration::from_secs(60), || {
        std::fs::read_to_string(&server.log).is_ok_and(|log| log.contains("warmed the local page cache"))
    });
}

fn start_warm(server: &Server, settings: &Settings) -> Client {
    server.configure(settings).expect("write postgresql.conf");
    server.start().expect("pg_ctl start");
    wait_until_warm(server);
    replica::connect(server)
}

/// Checks that `t` is local and right, and that `unused` is not local.
fn assert_is_warm(client: &mut Client) {
    assert_eq!(sql::value(client, "SELECT quorum.prewarm('t')"), "0");
    assert_eq!(sql::value(client, "SELECT sum(a) FROM t"), "2001000");
    assert_eq!(sql::value(client, "SELECT quorum.drop_cache('unused')"), "0");
}

/// Looks up one row on each of these pages.
fn look_up(client: &mut Client, pages: impl IntoIterator<Item = u32>) {
    let lookups = pages
        .into_iter()
        .map(|page| format!("SELECT FROM t WHERE ctid = '({page},1)';"));
    sql::execute(client, &lookups.collect::<String>());
}

#[test]
fn a_new_directory_replica_or_clone_fetches_the_pages_in_use_within_its_limit() {
    let (mut cluster, mut client) = start("warming-set");
    sql::execute(
        &mut client,
        &format!("CREATE TABLE unused {ROWS}; CREATE UNLOGGED TABLE unlogged {ROWS}"),
    );
    sql::execute(&mut client, "VACUUM unused");
    eviction::evict(&mut client, Some("unused"));
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");

    cluster.create_compute();
    let mut client = start_warm(
        &cluster.server,
        &Settings::default().with("pg_quorum.warm_cahce", "off"),
    );
    let log = cluster.server_log();
    assert!(log.contains("\"pg_quorum.warm_cahce\" has no effect"));
    assert_eq!(log.matches("\" has no effect").count(), 1, "{log}");
    assert_is_warm(&mut client);
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM unlogged"), "0");
    assert_is_warm(&mut start_warm(&cluster.create_replica(), &Settings::default()));

    let mut small = start_warm(
        &cluster.create_replica(),
        &Settings::default().with("pg_quorum.cache_size", "16MB"),
    );
    let warmed = counter(&mut small, "pages_warmed");
    assert!((1500..2048 * 9 / 10 + 1).contains(&warmed), "{warmed} pages");

    let cloned = capture(
        cluster
            .quorumctl()
            .args(["--json", "volume", "clone", "--name", "copy"]),
    )
    .expect("a clone");
    let cloned: serde_json::Value = serde_json::from_str(&cloned).expect("JSON");
    let clone = Server {
        pgdata: cluster.layout.compute("clone"),
        log: cluster.layout.compute_log("clone"),
        port: free_ports(1),
        ..cluster.server.clone()
    };
    let create = [
        "--volume",
        cloned["volume"].as_str().expect("a UUID"),
        "compute",
        "create",
        "-D",
    ];
    capture(cluster.quorumctl().args(create).arg(&clone.pgdata)).expect("compute create");
    clone.trust_loopback().expect("write pg_hba.conf");
    assert_is_warm(&mut start_warm(
        &clone,
        &Settings::local(clone.port, &cluster.layout.sockets()),
    ));
    clone.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
}

#[test]
fn only_misses_that_cluster_bring_their_neighbors() {
    let (_cluster, mut client) = start("warming-neighbors");
    eviction::evict(&mut client, Some("t"));
    let before = counter(&mut client, "pages_warmed");
    look_up(&mut client, [300, 340, 700, 1030, 1070, 1110]);
    wait_until(
        &mut client,
        &format!("SELECT value >= {before} + 124 FROM quorum.counters() WHERE name = 'pages_warmed'"),
    );
    let local = eviction::evict(&mut client, Some("t"));
    assert!((128..140).contains(&local), "{local} pages");
}

/// The worker has no lock on the table. It is frozen with requests in flight, and gets their answers after the change.
#[test]
fn a_late_answer_overwrites_no_page_and_lengthens_no_file() {
    let (mut cluster, mut writer) = start("warming-races");
    sql::execute(&mut writer, "CREATE TABLESPACE other LOCATION ''");
    let standby = cluster.create_replica();
    let mut reader = start_warm(&standby, &Settings::default());
    let changes = [
        ("UPDATE t SET a = -a", "-2001000 2000"),
        ("DELETE FROM t WHERE a > 10; VACUUM t", "55 10"),
        (
            "DELETE FROM t WHERE a > 10; VACUUM t; INSERT INTO t SELECT 1, x FROM t, generate_series(1, 150)",
            "1555 1510",
        ),
        ("ALTER TABLE t SET TABLESPACE other", "2001000 2000"),
    ];
    for (change, expected) in changes.repeat(if is_full() { 10 } else { 1 }) {
        sql::execute(&mut writer, &format!("DROP TABLE t; CREATE TABLE t {ROWS}"));
        sql::execute(&mut writer, "VACUUM t");
        catch_up(&mut writer, &mut reader);
        let workers = [&cluster.server, &standby].map(cache_worker);
        let signal = |signal| workers.iter().for_each(|worker| kill(*worker, signal));
        let pause = || std::thread::sleep(Duration::from_millis(300));
        for client in [&mut writer, &mut reader] {
            eviction::evict(client, Some("t"));
        }
        // An idle worker holds nothing that others would wait for.
        pause();
        signal(Signal::STOP);
        for client in [&mut writer, &mut reader] {
            look_up(client, (0..2000).step_by(37));
        }
        (0..6).for_each(|node| cluster.pause_node(node));
        signal(Signal::CONT);
        pause();
        signal(Signal::STOP);
        (0..6).for_each(|node| cluster.resume_node(node));
        change
            .split("; ")
            .for_each(|statement| sql::execute(&mut writer, statement));
        catch_up(&mut writer, &mut reader);
        eviction::evict(&mut writer, Some("t"));
        signal(Signal::CONT);
        pause();
        for client in [&mut writer, &mut reader] {
            assert_eq!(
                sql::value(
                    client,
                    "SELECT sum(a) || ' ' || pg_relation_size('t') / 8192 FROM t"
                ),
                expected,
                "after {change}"
            );
        }
    }
    check_everything(&cluster.server);
}

fn cache_worker(server: &Server) -> u32 {
    let is_it = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|name| name.contains("pg_quorum cache"))
    };
    let mut processes = deployment::descendants(server.postmaster().expect("the server runs")).into_iter();
    processes.find(is_it).expect("the cache's worker")
}
