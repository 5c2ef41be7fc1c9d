//! Every way in which a server can end, and the start after it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use deployment::{Settings, ShutdownMode, Signal, descendants, kill, wait_until_reaped};
use pg_quorum_tests::checks::{assert_same_dump, check_everything, dump};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::Client;

#[test]
fn data_is_intact_after_every_shutdown_mode() {
    let cluster = Cluster::start("shutdown-modes");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    for mode in [ShutdownMode::Fast, ShutdownMode::Smart, ShutdownMode::Immediate] {
        let load = ledger.start(&cluster.server, 4);
        load.wait_for_progress(200, Duration::from_secs(60));
        if mode == ShutdownMode::Smart {
            // A smart shutdown waits for the clients to leave by themselves.
            ledger.finish(load);
            cluster.server.stop(mode).expect("pg_ctl stop");
        } else {
            cluster.server.stop(mode).expect("pg_ctl stop");
            ledger.finish(load);
        }
        cluster.start_server();
        ledger.check(&mut cluster.connect());
    }
    check_everything(&cluster.server);
}

/// The last record of a shutdown is its checkpoint, which is written after the link worker has exited. If it stayed
/// local, the next attach would go back to before what the server reported as finished.
#[test]
fn no_wal_is_missing_at_the_nodes_after_a_clean_stop() {
    let cluster = Cluster::start("shutdown-wal");
    for mode in [ShutdownMode::Fast, ShutdownMode::Smart] {
        sql::execute(
            &mut cluster.connect(),
            "CREATE TABLE IF NOT EXISTS t (a int); INSERT INTO t VALUES (1)",
        );
        cluster.server.stop(mode).expect("pg_ctl stop");
        let end = cluster.end_of_local_wal();
        wait_for(
            "four nodes hold the shutdown checkpoint",
            Duration::from_secs(10),
            || cluster.status().iter().filter(|node| node.scl >= end).count() >= 4,
        );
        cluster.start_server();
    }
}

#[test]
fn killing_one_backend_ends_in_an_attach_with_the_data_intact() {
    let cluster = Cluster::start("backend-crash");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(200, Duration::from_secs(60));
    let mut victim = cluster.connect();
    let pid = sql::backend_pid(&mut victim);
    kill(pid, Signal::KILL);
    load.wait_for_progress(200, Duration::from_secs(60));
    ledger.finish(load);
    ledger.check(&mut cluster.connect());
    check_everything(&cluster.server);
}

#[test]
fn killing_the_link_worker_ends_in_an_attach_with_the_data_intact() {
    let cluster = Cluster::start("link-crash");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(200, Duration::from_secs(60));
    kill(cluster.link_worker(), Signal::KILL);
    load.wait_for_progress(200, Duration::from_secs(60));
    ledger.finish(load);
    ledger.check(&mut cluster.connect());
    check_everything(&cluster.server);
}

#[test]
fn wal_that_is_damaged_before_it_is_shipped_is_not_acknowledged_and_the_log_says_why() {
    const MARK: &str = "a message whose record is damaged";
    type Damage = fn(&File, u64) -> std::io::Result<()>;
    let damages: [(Damage, &str); 2] = [
        (|file, at| file.write_all_at(b"A", at), "This is not valid WAL."),
        (|file, at| file.set_len(at), "cannot be read"),
    ];
    let plan = Plan {
        // The worker that renews the lease is stopped for a moment. Nothing else should write WAL meanwhile.
        settings: Settings::default()
            .with("pg_quorum.lease", "5min")
            .with("autovacuum", "off"),
        ..Plan::default()
    };
    let cluster = Cluster::start_with("damaged-wal", plan);
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t AS SELECT 'acknowledged' AS a",
    );
    for (damage, reason) in damages {
        cluster.wait_until_kept_pages_are_checked();
        let (mut observer, mut committer) = (cluster.connect(), cluster.connect());
        let segment = sql::value(
            &mut observer,
            "SELECT pg_walfile_name(pg_current_wal_insert_lsn())",
        );
        let path = cluster.server.pgdata.join("pg_wal").join(segment);
        // A session that needs a page would wait for the stopped worker. So both run their queries once before.
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        let message = |text| format!("SELECT pg_logical_emit_message(true, '', repeat('{text}', 1000))");
        sql::execute(&mut observer, waiting);
        sql::execute(
            &mut committer,
            &format!("BEGIN; INSERT INTO t VALUES ('given up'); {}", message("")),
        );
        let (worker, log) = (cluster.link_worker(), cluster.server_log());
        kill(worker, Signal::STOP);
        // The message fills its first page of WAL, so PostgreSQL does not write that page again.
        let end = format!("{}; COMMIT", message(MARK));
        let commit = std::thread::spawn(move || committer.batch_execute(&end));
        wait_for("the commit waits", Duration::from_secs(60), || {
            sql::value(&mut observer, waiting) == "1"
        });
        let wal = std::fs::read(&path).expect("read the WAL");
        let at = wal.windows(MARK.len()).position(|bytes| bytes == MARK.as_bytes());
        let file = File::options().write(true).open(&path).expect("open the WAL");
        damage(&file, at.expect("the message is in the WAL") as u64).expect("damage the WAL");
        kill(worker, Signal::CONT);

        commit
            .join()
            .expect("the session")
            .expect_err("an acknowledgement");
        wait_for("the server is back", Duration::from_secs(60), || {
            cluster.server_log()[log.len()..].contains("ready to accept connections")
        });
        let said = &cluster.server_log()[log.len()..];
        assert!(said.contains(reason), "{said}");
        let rows = sql::value(&mut cluster.connect(), "SELECT string_agg(a, ',') FROM t");
        assert_eq!(rows, "acknowledged");
    }
    check_everything(&cluster.server);
}

/// A fast stop must not wait forever for a quorum that is away. Commits that wait then are not acknowledged. Afterwards
/// they are there or not, and the client has received neither answer.
#[test]
fn a_fast_stop_without_a_quorum_ends_and_acknowledges_nothing() {
    let settings = Settings::default().with("pg_quorum.shutdown_timeout", "3s");
    let mut cluster = Cluster::start_with(
        "stop-without-quorum",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(200, Duration::from_secs(60));
    for index in [0, 2, 4] {
        cluster.kill_node(index);
    }
    let mut before = load.acknowledged();
    wait_for("commits stall", Duration::from_secs(30), || {
        std::thread::sleep(Duration::from_millis(500));
        std::mem::replace(&mut before, load.acknowledged()) == load.acknowledged()
    });
    let began = Instant::now();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let took = began.elapsed();
    assert!(took < Duration::from_secs(60), "the stop took {took:?}");
    ledger.finish(load);
    assert_eq!(
        before,
        ledger.acknowledged.len() as u64,
        "acknowledged without a quorum"
    );
    for index in [0, 2, 4] {
        cluster.start_node(index);
    }
    cluster.start_server();
    ledger.check(&mut cluster.connect());
    check_everything(&cluster.server);
}

/// Walsenders wait until what they send has arrived, and they also send the shutdown checkpoint. They must exit, too.
#[test]
fn a_fast_stop_with_replication_clients_and_without_a_quorum_ends() {
    let settings = Settings::default()
        .with("wal_level", "logical")
        .with("pg_quorum.shutdown_timeout", "3s");
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("stop-with-walsenders", plan);
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let mut client = cluster.connect();
    sql::value(
        &mut client,
        "SELECT lsn FROM pg_create_logical_replication_slot('s', 'test_decoding')",
    );
    let received = tempfile::tempdir().expect("make a directory");
    let replication_client = |program: &str, arguments: &[&str]| {
        Command::new(cluster.server.binaries.postgres(program))
            .args(["--no-loop", "--dbname", &cluster.server.uri()])
            .args(arguments)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("start a client of PostgreSQL")
    };
    let directory = received.path().display().to_string();
    let mut clients = [
        replication_client(
            "pg_recvlogical",
            &["--slot", "s", "--start", "--file", "/dev/null"],
        ),
        replication_client("pg_receivewal", &["--directory", &directory]),
    ];
    wait_for("both stream", Duration::from_secs(60), || {
        sql::value(
            &mut client,
            "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'",
        ) == "2"
    });
    drop(client);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(200, Duration::from_secs(60));
    (0..3).for_each(|index| cluster.kill_node(index));
    let began = Instant::now();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let took = began.elapsed();
    assert!(took < Duration::from_secs(60), "the stop took {took:?}");
    ledger.finish(load);
    for client in &mut clients {
        wait_for("a receiver ends with its server", Duration::from_secs(10), || {
            client.try_wait().expect("look after a child").is_some()
        });
    }
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.start_server();
    ledger.check(&mut cluster.connect());
    check_everything(&cluster.server);
}

/// Some sessions hold locks while they wait for the nodes to receive the log, and others wait for these locks. None of
/// these processes may remain and keep a new server from starting.
#[test]
fn nobody_outlives_a_killed_postmaster() {
    let plan = Plan {
        settings: Settings::default().with("pg_quorum.max_unshipped_wal", "64MB"),
        ..Plan::default()
    };
    let cluster = Cluster::start_with("postmaster-killed", plan);
    let mut client = cluster.connect();
    let waits =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'LWLock' AND query LIKE '%emit%'";
    assert_eq!(sql::value(&mut client, waits), "0");
    for node in 0..cluster.nodes.len() {
        cluster.pause_node(node);
    }
    let uri = cluster.server.uri();
    let sessions: Vec<_> = (0..6)
        .map(|_| {
            let mut session = sql::connect(&uri);
            std::thread::spawn(move || {
                // One record each: a session that writes many is held back between them, without a lock.
                let much = "SELECT pg_logical_emit_message(true, 'x', repeat('x', 40 << 20))";
                session.simple_query(much).expect_err("nothing is acknowledged")
            })
        })
        .collect();
    wait_for("sessions wait for a lock", Duration::from_secs(60), || {
        sql::value(&mut client, waits) != "0"
    });
    let postmaster = cluster.server.postmaster().expect("the server runs");
    let children = descendants(postmaster);
    assert!(children.len() > 10, "{children:?}");
    kill(postmaster, Signal::KILL);
    for child in children {
        assert!(
            wait_until_reaped(child, Duration::from_secs(10)),
            "{child} is left"
        );
    }
    for session in sessions {
        session.join().expect("a session");
    }
    for node in 0..cluster.nodes.len() {
        cluster.resume_node(node);
    }
    cluster.start_server();
    check_everything(&cluster.server);
}

/// This includes sequences in the middle of their logged range, because a clean stop logs their positions. After that,
/// the machine may burn without a stop: only values taken since then could be skipped.
#[test]
fn a_dump_is_the_same_after_pgdata_is_deleted() {
    let mut cluster = Cluster::start("dump");
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE ROLE somebody; CREATE TABLE t (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a text, b bytea); \
         INSERT INTO t (a, b) SELECT md5(g::text), decode(repeat(md5(g::text), 200), 'hex') FROM generate_series(1, 2000) g; \
         CREATE INDEX ON t (a); CREATE SEQUENCE s; SELECT nextval('s') FROM generate_series(1, 100); \
         CREATE MATERIALIZED VIEW m AS SELECT a FROM t WHERE id % 7 = 0; \
         SELECT lo_from_bytea(0, 'a large object'); COMMENT ON TABLE t IS 'kept'; \
         DELETE FROM t WHERE id % 5 = 0; UPDATE t SET a = a || 'x' WHERE id % 3 = 0",
    );
    sql::execute(&mut client, "CREATE DATABASE other");
    sql::execute(&mut client, "VACUUM");
    drop(client);
    let before = dump(&cluster.server);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    for _ in 0..2 {
        cluster.burn_compute();
        cluster.create_compute();
        cluster.start_server();
        assert_same_dump(&before, &dump(&cluster.server));
    }
}

/// A process that writes WAL out holds the lock for that while the nodes have a lot to index. It waits for what the
/// link worker publishes, so the link worker must never need that lock. If the nodes index as fast as three sessions
/// load, they do not lag on the first attempt.
#[test]
fn a_fast_stop_while_the_writing_of_wal_is_held_back_ends() {
    const ROWS: u32 = 400_000;
    let cluster = Cluster::start("stop-held-back");
    let mut client = cluster.connect();
    let allow = |client: &mut Client, unindexed: &str| {
        let settings = Settings::default().with("pg_quorum.max_unindexed_wal", unindexed);
        cluster
            .server
            .configure(&settings)
            .expect("write postgresql.conf");
        sql::execute(client, "SELECT pg_reload_conf()");
    };
    let waits =
        "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walwriter' AND wait_event = 'SyncRep'";
    let mut is_held_back = false;
    for _ in 0..if is_full() { 20 } else { 3 } {
        allow(&mut client, "1GB");
        load_three_tables(&cluster, ROWS);
        allow(&mut client, "1MB");
        is_held_back = (0..50).any(|_| {
            sql::execute(&mut client, "SELECT pg_logical_emit_message(false, 'x', 'x')");
            sql::value(&mut client, waits) == "1"
        });
        if is_held_back {
            break;
        }
    }
    println!("the writing of WAL is held back: {is_held_back}");
    assert!(is_held_back || !is_full(), "the nodes never fell behind");
    let took = stop(&cluster);
    assert!(took < Duration::from_secs(60), "the stop took {took:?}");
    cluster.start_server();
    // A clean stop has logged the sequence's position.
    let next = sql::value(&mut cluster.connect(), "SELECT nextval('load_1_id_seq')");
    assert_eq!(next, (ROWS + 1).to_string());
}

#[test]
fn fast_stops_right_after_bulk_loads_end() {
    let (rounds, rows) = if is_full() { (30, 1_300_000) } else { (1, 50_000) };
    let cluster = Cluster::start("stops-after-loads");
    for _ in 0..rounds {
        load_three_tables(&cluster, rows);
        let took = stop(&cluster);
        println!("the stop took {took:?}");
        assert!(took < Duration::from_secs(60), "the stop took {took:?}");
        cluster.start_server();
    }
}

fn load_three_tables(cluster: &Cluster, rows: u32) {
    let loads: Vec<_> = (0..3)
        .map(|load| {
            let mut client = cluster.connect();
            std::thread::spawn(move || {
                let statement = format!(
                    "DROP TABLE IF EXISTS load_{load}; CREATE TABLE load_{load} (id serial PRIMARY KEY, a text); \
                     INSERT INTO load_{load} (a) SELECT repeat('x', 100) FROM generate_series(1, {rows}) g"
                );
                sql::execute(&mut client, &statement);
            })
        })
        .collect();
    loads.into_iter().for_each(|load| load.join().expect("a load"));
}

fn stop(cluster: &Cluster) -> Duration {
    let began = Instant::now();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    began.elapsed()
}

/// The postmaster does not ask replication connections to leave. The checkpointer does, after the link worker has
/// exited.
#[test]
fn a_fast_stop_ends_while_replication_connections_run_sql() {
    let cluster = Cluster::start("stop-with-sql-walsenders");
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (a int)");
    let script = cluster.layout.sockets().join("insert.sql");
    std::fs::write(&script, "INSERT INTO t VALUES (1);\n").expect("write a script");
    let mut clients = Command::new(cluster.server.binaries.postgres("pgbench"))
        .args(["--no-vacuum", "--protocol=simple", "--client=4", "--time=600"])
        .arg("--file")
        .arg(&script)
        .arg(format!("{}?replication=database", cluster.server.uri()))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("start pgbench");
    wait_for("rows are inserted", Duration::from_secs(60), || {
        sql::value(&mut client, "SELECT count(*) > 100 FROM t") == "t"
    });
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM pg_stat_replication"),
        "4"
    );
    drop(client);
    let began = Instant::now();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let took = began.elapsed();
    assert!(took < Duration::from_secs(20), "the stop took {took:?}");
    clients.wait().expect("pgbench ends with its server");
    cluster.start_server();
    check_everything(&cluster.server);
}

/// The timeout is meant for a start by an administrator. It must not end a running server after a crash, because
/// nothing would start the server again.
#[test]
fn a_crash_restart_waits_for_its_nodes_and_only_a_stop_ends_it() {
    let settings = Settings::default().with("pg_quorum.attach_timeout", "3s");
    let plan = Plan {
        settings,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("crash-restart-without-nodes", plan);
    sql::execute(&mut cluster.connect(), "CREATE TABLE t AS SELECT 7 AS a");
    let postmaster = cluster.server.postmaster().expect("the server runs");
    let crash = |cluster: &mut Cluster| {
        (0..6).for_each(|index| cluster.kill_node(index));
        let log = cluster.server_log();
        kill(cluster.link_worker(), Signal::KILL);
        wait_for("the server waits for its nodes", Duration::from_secs(60), || {
            cluster.server_log()[log.len()..].contains("waiting for storage nodes")
        });
        std::thread::sleep(Duration::from_secs(6));
        assert_eq!(cluster.server.postmaster(), Some(postmaster));
    };
    crash(&mut cluster);
    (0..6).for_each(|index| cluster.start_node(index));
    let uri = cluster.server.uri();
    wait_for("the server answers", Duration::from_secs(60), || {
        Client::connect(&uri, postgres::NoTls).is_ok()
    });
    assert_eq!(sql::value(&mut cluster.connect(), "SELECT a FROM t"), "7");
    assert_eq!(cluster.server.postmaster(), Some(postmaster));
    // The restart drops waiting connections, so the postmaster must not wait in `accept` for one that it has just seen.
    let never_blocks = |entry: std::fs::DirEntry| {
        let info = format!("/proc/{postmaster}/fdinfo/{}", entry.file_name().display());
        let info = std::fs::read_to_string(info).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        let is_socket = std::fs::read_link(entry.path())
            .ok()?
            .to_str()?
            .starts_with("socket:");
        Some(is_socket && u32::from_str_radix(flags.trim(), 8).ok()? & 0o4000 != 0)
    };
    let descriptors = std::fs::read_dir(format!("/proc/{postmaster}/fd")).unwrap();
    assert!(descriptors.flatten().filter_map(never_blocks).any(|it| it));

    crash(&mut cluster);
    let began = Instant::now();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    assert!(began.elapsed() < Duration::from_secs(10));
    (0..6).for_each(|index| cluster.start_node(index));
    cluster.start_server();
    assert_eq!(sql::value(&mut cluster.connect(), "SELECT a FROM t"), "7");
}
