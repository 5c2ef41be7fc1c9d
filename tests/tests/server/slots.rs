//! Replication slots are part of the volume.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use deployment::{Server, Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan, parse_lsn};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;

const PATIENCE: Duration = Duration::from_secs(60);
const NAMES: &str = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";
const TABLE: &str = "CREATE TABLE t (a int PRIMARY KEY)";

fn plan() -> Plan {
    let settings = Settings::default()
        .with("wal_level", "logical")
        .with("autovacuum", "off")
        .with("max_prepared_transactions", 2)
        .with("pg_quorum.max_unshipped_wal", "64MB")
        // A stall of the machine is no reason to refuse a statement here.
        .with("pg_quorum.stale_reads_timeout", 0);
    Plan {
        node_flags: ["--lease-ms=500", "--log-retention-bytes=0"]
            .map(str::to_owned)
            .into(),
        initdb: vec!["--wal-segsize=1"],
        settings,
        ..Plan::default()
    }
}

/// Starts a cluster with the table `t` and the logical slot `s`.
fn start(name: &str) -> (Cluster, Client) {
    let cluster = Cluster::start_with(name, plan());
    let mut client = cluster.connect();
    sql::execute(&mut client, TABLE);
    create_slot(&mut client, "s");
    cluster.wait_until_caught_up();
    (cluster, client)
}

fn create_slot(client: &mut Client, name: &str) {
    sql::execute(
        client,
        &format!("SELECT pg_create_logical_replication_slot('{name}', 'test_decoding')"),
    );
}

fn fail_over(cluster: &mut Cluster) -> Client {
    cluster.burn_compute();
    start_elsewhere(cluster)
}

fn start_elsewhere(cluster: &mut Cluster) -> Client {
    cluster.create_compute();
    cluster.start_server();
    cluster.connect()
}

/// Runs each statement in a transaction of its own.
fn run(client: &mut Client, statements: &[&str]) {
    for statement in statements {
        sql::execute(client, statement);
    }
}

/// Consumes the changes of `s`. Returns the values of the inserted rows.
fn consume(client: &mut Client) -> String {
    sql::value(
        client,
        r"SELECT string_agg(regexp_replace(data, '^.*INSERT: a\[integer\]:', ''), ', ')
          FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data LIKE 'table public.t: INSERT%'",
    )
}

/// Moves the horizons of `s` as far as they go. Each checkpoint logs the running transactions.
fn advance(client: &mut Client) {
    for _ in 0..3 {
        sql::execute(client, "CHECKPOINT");
        consume(client);
    }
}

fn slot(client: &mut Client, name: &str, expression: &str) -> String {
    sql::value(
        client,
        &format!("SELECT {expression} FROM pg_replication_slots WHERE slot_name = '{name}'"),
    )
}

fn decoding_error(client: &mut Client, name: &str) -> String {
    let query = format!("SELECT pg_logical_slot_peek_changes('{name}', NULL, NULL)");
    sql::message(&client.batch_execute(&query).expect_err("the slot has no WAL"))
}

fn switch_segments(client: &mut Client, segments: u32) {
    for _ in 0..segments {
        run(
            client,
            &[
                "SELECT pg_logical_emit_message(true, '', '')",
                "SELECT pg_switch_wal()",
            ],
        );
    }
}

fn start_subscriber(cluster: &Cluster) -> Client {
    let server = Server {
        pgdata: cluster.layout.compute("subscriber"),
        port: free_ports(1),
        log: cluster.layout.compute_log("subscriber"),
        ..cluster.server.clone()
    };
    server.initdb(&["--no-sync"]).expect("initdb");
    server.trust_loopback().expect("write pg_hba.conf");
    let settings =
        Settings::local(server.port, &cluster.layout.sockets()).with("wal_retrieve_retry_interval", "100ms");
    server.configure(&settings).expect("write postgresql.conf");
    server.start().expect("start the subscriber");
    let mut client = sql::connect(&server.uri());
    let subscribe = format!(
        "CREATE SUBSCRIPTION sub CONNECTION '{}' PUBLICATION p WITH (copy_data = false, synchronous_commit = on)",
        cluster.server.uri()
    );
    run(&mut client, &[TABLE, &subscribe]);
    client
}

/// Row 2 is prepared before the failover and committed after it, row 3 is never committed, and the commit of row 6 reaches
/// no node.
#[test]
fn subscriber_misses_nothing_over_a_failover() {
    let (mut cluster, mut client) = start("slots-subscriber");
    sql::execute(&mut client, "CREATE PUBLICATION p FOR TABLE t");
    let mut subscriber = start_subscriber(&cluster);
    let rows = "SELECT string_agg(a::text, ' ' ORDER BY a) FROM t";
    let created = slot(&mut client, "sub", "confirmed_flush_lsn");
    let mut open = cluster.connect();
    sql::execute(&mut open, "BEGIN; INSERT INTO t VALUES (1)");
    run(
        &mut client,
        &[
            "CHECKPOINT",
            "BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'two'",
        ],
    );
    run(&mut open, &["COMMIT", "BEGIN; INSERT INTO t VALUES (3)"]);
    sql::execute(&mut client, "INSERT INTO t VALUES (4)");
    wait_for("the slot has advanced", PATIENCE, || {
        sql::execute(&mut client, "CHECKPOINT");
        slot(&mut client, "sub", &format!("restart_lsn > '{created}'")) == "t"
    });
    sql::execute(&mut client, "INSERT INTO t VALUES (5)");
    (0..6).for_each(|node| cluster.kill_node(node));
    run(
        &mut client,
        &["SET synchronous_commit = off", "INSERT INTO t VALUES (6)"],
    );
    sleep(Duration::from_millis(700)); // time in which the row must not reach the subscriber
    cluster.burn_compute();
    (0..6).for_each(|node| cluster.start_node(node));

    let mut client = start_elsewhere(&mut cluster);
    run(
        &mut client,
        &["COMMIT PREPARED 'two'", "INSERT INTO t VALUES (7)"],
    );
    wait_for("the last row has arrived", PATIENCE, || {
        sql::value(&mut subscriber, rows).ends_with('7')
    });
    assert_eq!(sql::value(&mut subscriber, rows), "1 2 4 5 7");
    assert_eq!(sql::value(&mut client, rows), "1 2 4 5 7");
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

/// A transaction is running at the slot's `restart_lsn`. Without the snapshot of that position, decoding would become
/// consistent too late, and skip row 2 without an error.
#[test]
fn slot_horizon_is_never_behind_the_vacuum() {
    let (mut cluster, mut client) = start("slots-horizon");
    let first_xmin = slot(&mut client, "s", "catalog_xmin");
    run(
        &mut client,
        &["INSERT INTO t VALUES (0)", "ALTER TABLE t ADD b int DEFAULT 8"],
    );
    advance(&mut client);
    let (mut first, mut second) = (cluster.connect(), cluster.connect());
    sql::execute(&mut first, "BEGIN; INSERT INTO t VALUES (1)");
    sql::execute(&mut client, "CHECKPOINT");
    sql::execute(&mut second, "BEGIN; INSERT INTO t VALUES (2)");
    sql::execute(&mut first, "COMMIT");
    advance(&mut client);
    sql::execute(&mut second, "COMMIT");
    let vacuum = "VACUUM pg_class, pg_attribute";
    run(
        &mut client,
        &["ALTER TABLE t DROP b", vacuum, "INSERT INTO t VALUES (3)"],
    );
    assert_ne!(slot(&mut client, "s", "catalog_xmin"), first_xmin);
    let horizons = slot(&mut client, "s", "(catalog_xmin, restart_lsn)");

    let mut client = fail_over(&mut cluster);
    assert_eq!(slot(&mut client, "s", "(catalog_xmin, restart_lsn)"), horizons);
    sql::execute(&mut client, vacuum);
    assert_eq!(consume(&mut client), "2 b[integer]:8, 3");
    assert!(cluster.server_log().contains("using saved snapshot"));
}

#[test]
fn changes_before_a_catalog_rewrite_are_decoded_after_a_failover() {
    let mappings = |cluster: &Cluster| {
        let entries = fs::read_dir(cluster.server.pgdata.join("pg_logical/mappings")).expect("list");
        let read = |entry: fs::DirEntry| (entry.file_name(), fs::read(entry.path()).expect("read"));
        let mut files: Vec<_> = entries.flatten().map(read).collect();
        files.sort();
        files
    };
    let (mut cluster, mut client) = start("slots-rewrite");
    // So many columns need several records for one file.
    let columns: Vec<String> = (0..1200).map(|number| format!("c{number} int")).collect();
    run(
        &mut client,
        &[
            "INSERT INTO t VALUES (1); ALTER TABLE t ADD b int; INSERT INTO t VALUES (2, 8)",
            &format!("CREATE TABLE wide ({})", columns.join(", ")),
            "VACUUM FULL pg_class",
            "VACUUM FULL pg_class, pg_attribute",
        ],
    );
    let before = mappings(&cluster);
    assert!(!before.is_empty());
    let mut client = fail_over(&mut cluster);
    assert!(mappings(&cluster) == before, "the mappings differ");
    assert_eq!(consume(&mut client), "1, 2 b[integer]:8");
}

#[test]
fn the_slots_go_to_a_replica_whose_settings_allow_them() {
    let (mut cluster, mut client) = start("slots-successor");
    let unfit = [
        ("wal_level", "replica", "Set wal_level to logical"),
        ("max_replication_slots", "0", "Set max_replication_slots to 1"),
    ];
    let unfit = unfit.map(|(name, value, hint)| {
        let replica = cluster.create_replica();
        replica
            .configure(&Settings::default().with(name, value))
            .expect("write postgresql.conf");
        replica.start().expect("start a replica");
        (replica, hint)
    });
    let fit = cluster.create_replica();
    fit.start().expect("start a replica");
    sql::execute(&mut client, "INSERT INTO t VALUES (1)");
    for (replica, hint) in unfit {
        capture(
            cluster
                .quorumctl()
                .args(["failover", "--allow-unfit", "--to", &replica.name()]),
        )
        .expect_err("it stays a replica");
        let log = fs::read_to_string(&replica.log).expect("read the log");
        assert!(log.contains(hint) && replica.postmaster().is_some(), "{log}");
        wait_for("the writer takes the volume back", PATIENCE, || {
            let client = Client::connect(&cluster.server.uri(), postgres::NoTls);
            client
                .and_then(|mut client| client.batch_execute("SELECT txid_current()"))
                .is_ok()
        });
    }
    cluster.fail_over_to(fit);
    assert_eq!(consume(&mut cluster.connect()), "1");
}

#[test]
fn dropped_slot_stays_dropped_with_nodes_away() {
    let (mut cluster, mut client) = start("slots-dropped");
    (0..2).for_each(|node| cluster.kill_node(node));
    sql::execute(&mut client, "SELECT pg_drop_replication_slot('s')");
    // Saves of several sessions must not overwrite each other.
    std::thread::scope(|scope| {
        for name in ["a", "b", "c", "d"] {
            let mut client = cluster.connect();
            let create = format!("SELECT pg_create_physical_replication_slot('{name}', true)");
            scope.spawn(move || sql::execute(&mut client, &create));
        }
    });
    cluster.burn_compute();
    (4..6).for_each(|node| cluster.kill_node(node));
    (0..2).for_each(|node| cluster.start_node(node));
    assert_eq!(sql::value(&mut start_elsewhere(&mut cluster), NAMES), "a b c d");
}

/// A server has run without the slot, so the catalog rows that the slot needs may be gone.
#[test]
fn a_slot_that_reached_one_node_does_not_appear_after_a_later_failover() {
    let mut cluster = Cluster::start_with("slots-partial", plan());
    let files: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| node.segment_dir().join("slots"))
        .collect();
    let agreed = || {
        let read = |file| fs::read(file).ok();
        wait_for("all nodes have the same slots", PATIENCE, || {
            files.iter().all(|file| read(file) == read(&files[0]))
        });
        read(&files[0]).expect("the attach has saved")
    };
    let without_slot = agreed();
    create_slot(&mut cluster.connect(), "s");
    agreed();
    cluster.burn_compute();
    (0..6).for_each(|node| cluster.kill_node(node));
    for file in &files[2..] {
        fs::write(file, &without_slot).expect("undo the save");
    }
    fs::write(&files[1], "damaged").expect("damage a copy");
    (1..6).for_each(|node| cluster.start_node(node));
    assert_eq!(sql::value(&mut start_elsewhere(&mut cluster), NAMES), "");
    cluster.burn_compute();
    (4..6).for_each(|node| cluster.kill_node(node));
    cluster.start_node(0);
    assert_eq!(sql::value(&mut start_elsewhere(&mut cluster), NAMES), "");
}

#[test]
fn nodes_keep_the_log_for_a_slot_until_it_is_dropped() {
    let (mut cluster, mut client) = start("slots-log");
    let first_file = |cluster: &Cluster, node: usize| {
        let entries = fs::read_dir(cluster.nodes[node].segment_dir().join("log")).expect("list the log");
        entries.flatten().map(|entry| entry.file_name()).min()
    };
    let first: Vec<_> = (0..6).map(|node| first_file(&cluster, node)).collect();
    // More than one file of a node's log.
    let much = "SELECT pg_logical_emit_message(false, '', repeat('x', 1 << 20)) FROM generate_series(1, 70)";
    run(
        &mut client,
        &["INSERT INTO t VALUES (1)", much, "INSERT INTO t VALUES (2)"],
    );
    let end = parse_lsn(&sql::value(&mut client, "SELECT pg_current_wal_lsn()")).expect("an LSN");
    // A node turns all earlier log into pages before it copies a database. It goes only as far as the writer's read point,
    // which arrives with a later heartbeat, so the writer must stay until then.
    sql::execute(&mut client, "CREATE DATABASE copied STRATEGY FILE_COPY");
    wait_for("no node needs the log for its pages", PATIENCE, || {
        cluster.status().iter().all(|node| node.applied_lsn >= end)
    });
    cluster.burn_compute();
    // Nodes try to trim every two seconds. An attempt that removes nothing leaves no trace to wait for.
    sleep(Duration::from_millis(2500));
    assert!((0..6).all(|node| first_file(&cluster, node) == first[node]));
    let mut client = start_elsewhere(&mut cluster);
    assert_eq!(consume(&mut client), "1, 2");

    cluster.kill_node(0);
    sql::execute(&mut client, "SELECT pg_drop_replication_slot('s')");
    cluster.start_node(0);
    wait_for(
        "all nodes trim, even the one that missed the drop",
        PATIENCE,
        || (0..6).all(|node| first_file(&cluster, node) != first[node]),
    );
}

/// Retells `006_logical_decoding.pl` and `010_logical_decoding_timelines.pl`.
#[test]
fn positions_survive_a_clean_stop_and_a_replica_has_no_slots() {
    let (mut cluster, mut client) = start("slots-stop");
    sql::execute(&mut client, "CREATE DATABASE other");
    create_slot(
        &mut sql::connect(&cluster.server.database_uri("other")),
        "of_other",
    );
    run(
        &mut client,
        &[
            "DROP DATABASE other",
            "SELECT pg_create_physical_replication_slot('physical', true)",
            "INSERT INTO t VALUES (1)",
        ],
    );
    let replica = cluster.create_replica();
    replica.start().expect("start the replica");
    let mut reader = sql::connect(&replica.uri());
    assert_eq!(sql::value(&mut reader, NAMES), "");
    sql::execute(
        &mut reader,
        "SELECT pg_create_physical_replication_slot('of_replica')",
    );
    replica.kill_everything().expect("kill the replica");

    // These positions are saved only by the shutdown checkpoint, after the link worker has left.
    assert_eq!(consume(&mut client), "1");
    sql::execute(
        &mut client,
        "SELECT pg_replication_slot_advance('physical', pg_current_wal_lsn())",
    );
    let positions =
        "SELECT array_agg((restart_lsn, confirmed_flush_lsn) ORDER BY slot_name) FROM pg_replication_slots";
    let before = sql::value(&mut client, positions);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let mut client = start_elsewhere(&mut cluster);
    assert_eq!(sql::value(&mut client, NAMES), "physical s");
    assert_eq!(sql::value(&mut client, positions), before);

    sql::execute(&mut client, "INSERT INTO t VALUES (2)");
    let end = sql::value(&mut client, "SELECT pg_current_wal_lsn()");
    let mut receive = Command::new(cluster.server.binaries.postgres("pg_recvlogical"));
    receive.args(["--dbname", &cluster.server.uri(), "--endpos", &end]);
    receive.args(["--slot=s", "--start", "--no-loop", "--file=-"]);
    let received = capture(&mut receive).expect("pg_recvlogical");
    let inserts: Vec<&str> = received.lines().filter(|line| line.contains("INSERT")).collect();
    assert_eq!(inserts, ["table public.t: INSERT: a[integer]:2"]);
}

/// Retells `019_replslot_limit.pl`.
#[test]
fn a_slot_above_max_slot_wal_keep_size_stays_lost() {
    let (mut cluster, mut client) = start("slots-limit");
    run(
        &mut client,
        &[
            "SELECT pg_create_physical_replication_slot('physical', true)",
            "SELECT pg_create_physical_replication_slot('unused')",
            "SELECT pg_create_physical_replication_slot('temporary', true, true)",
        ],
    );
    switch_segments(&mut client, 5);
    let mut client = fail_over(&mut cluster);
    assert_eq!(sql::value(&mut client, NAMES), "physical s unused");
    let has_wal = "(wal_status, pg_walfile_name(restart_lsn) IN (SELECT name FROM pg_ls_waldir()))";
    assert_eq!(slot(&mut client, "physical", has_wal), "(reserved,t)");
    run(
        &mut client,
        &[
            "ALTER SYSTEM SET max_slot_wal_keep_size = '2MB'",
            "SELECT pg_reload_conf()",
        ],
    );
    // The forced `wal_keep_size` is higher than the limit, and takes precedence.
    wait_for("the slots are invalidated", PATIENCE, || {
        switch_segments(&mut client, 70);
        sql::execute(&mut client, "CHECKPOINT");
        slot(&mut client, "s", "wal_status") == "lost"
    });
    let mut client = fail_over(&mut cluster);
    assert_eq!(slot(&mut client, "physical", "wal_status"), "lost");
    assert_eq!(slot(&mut client, "unused", "wal_status"), "");
    let error = decoding_error(&mut client, "s");
    assert!(error.contains("invalidated"), "{error}");
}

#[test]
fn adopted_slots_continue_or_report_that_their_wal_is_gone() {
    let mut cluster = Cluster::nodes_only("slots-adopted", plan());
    cluster.make_stock_cluster(&plan().initdb);
    cluster
        .server
        .configure(&plan().settings)
        .expect("write postgresql.conf");
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(&mut client, TABLE);
    create_slot(&mut client, "gone");
    let oldest = slot(&mut client, "gone", "pg_walfile_name(restart_lsn)");
    switch_segments(&mut client, 2);
    create_slot(&mut client, "s");
    run(
        &mut client,
        &[
            "ALTER TABLE t ADD b int; INSERT INTO t VALUES (1, 8)",
            "VACUUM FULL pg_class",
        ],
    );
    switch_segments(&mut client, 2);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    fs::remove_file(cluster.server.pgdata.join("pg_wal").join(oldest)).expect("remove a segment");
    cluster
        .server
        .configure(&cluster.quorum_settings())
        .expect("write postgresql.conf");
    cluster.start_server();
    sql::execute(&mut cluster.connect(), "INSERT INTO t VALUES (2, 9)");

    let mut client = fail_over(&mut cluster);
    assert_eq!(consume(&mut client), "1 b[integer]:8, 2 b[integer]:9");
    let error = decoding_error(&mut client, "gone");
    assert!(error.contains("has already been removed"), "{error}");
    assert!(cluster.server_log().contains("slot \"gone\" lacks the WAL"));
}

fn stop_in_time(cluster: &Cluster) {
    let began = Instant::now();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let took = began.elapsed();
    assert!(took < Duration::from_secs(20), "the stop took {took:?}");
    assert!(!cluster.server_log().contains("PANIC"));
}

#[test]
fn without_a_quorum_a_slot_waits_and_a_stop_ends() {
    let (mut cluster, mut client) = start("slots-no-quorum");
    run(
        &mut client,
        &[
            "ALTER SYSTEM SET pg_quorum.shutdown_timeout = '2s'",
            "SELECT pg_reload_conf()",
        ],
    );
    let spawn = |cluster: &Cluster, statement: &'static str| {
        let mut client = cluster.connect();
        let pid = sql::value(&mut client, "SELECT pg_backend_pid()");
        let thread = std::thread::spawn(move || client.batch_execute(statement));
        let has_begun = format!("SELECT query ~ 'slot' FROM pg_stat_activity WHERE pid = {pid}");
        wait_until(&mut cluster.connect(), &has_begun);
        thread
    };
    sql::execute(
        &mut client,
        "SELECT pg_create_physical_replication_slot('physical', true)",
    );
    (0..3).for_each(|node| cluster.kill_node(node));
    let creating = spawn(&cluster, "SELECT pg_create_physical_replication_slot('late')");
    sleep(Duration::from_millis(500));
    assert!(!creating.is_finished());
    cluster.start_node(0);
    creating.join().expect("join").expect("the slot is created");

    cluster.pause_node(0);
    let dropping = spawn(&cluster, "SELECT pg_drop_replication_slot('s')");
    stop_in_time(&cluster);
    assert!(dropping.join().expect("join").is_err());
    cluster.resume_node(0);
    cluster.start_server();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, NAMES), "late physical s");

    // Now the shutdown checkpoint has a slot to save.
    sql::execute(
        &mut client,
        "SELECT pg_replication_slot_advance('physical', pg_current_wal_lsn())",
    );
    cluster.kill_node(0);
    stop_in_time(&cluster);
    assert!(
        cluster
            .server_log()
            .contains("could not change replication slot \"physical\"")
    );
}
