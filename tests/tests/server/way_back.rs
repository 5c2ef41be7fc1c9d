//! The way back: a volume becomes an ordinary cluster again, which a server without the extension can start.

use std::path::Path;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::checks::{assert_same_dump, check_amcheck, dump};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::members::wait_until_healed;
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;

/// Something of every kind that a volume holds.
const CONTENT: &str = "\
    CREATE TABLE t (id int PRIMARY KEY, a text, p point, j int[]); \
    INSERT INTO t SELECT g, md5(g::text), point(g, -g), ARRAY[g, g % 7] FROM generate_series(1, 20000) g; \
    CREATE INDEX ON t USING hash (a); CREATE INDEX ON t USING gist (p); CREATE INDEX ON t USING spgist (p); \
    CREATE INDEX ON t USING gin (j); CREATE INDEX ON t USING brin (id); \
    DELETE FROM t WHERE id % 7 = 0; UPDATE t SET a = 'x' || a WHERE id % 11 = 0; VACUUM t; \
    CREATE TABLE wide (a text); ALTER TABLE wide ALTER a SET STORAGE EXTERNAL; \
    INSERT INTO wide SELECT repeat(md5(g::text), 1000) FROM generate_series(1, 100) g; \
    CREATE SEQUENCE s; SELECT nextval('s'); \
    CREATE UNLOGGED TABLE u (a int PRIMARY KEY); \
    CREATE MATERIALIZED VIEW m AS SELECT count(*) FROM t; \
    SELECT lo_from_bytea(0, 'large'::bytea)";

fn filled_cluster(name: &str) -> Cluster {
    let plan = Plan {
        initdb: vec!["--data-checksums"],
        settings: Settings::default()
            .with("max_prepared_transactions", "5")
            .with("allow_in_place_tablespaces", "on"),
        ..Plan::default()
    };
    let cluster = Cluster::start_with(name, plan);
    let mut client = cluster.connect();
    // One at a time, because VACUUM and CREATE TABLESPACE cannot run in a transaction.
    for statement in CONTENT.split("; ") {
        sql::execute(&mut client, statement);
    }
    sql::execute(&mut client, "CREATE TABLESPACE elsewhere LOCATION ''");
    sql::execute(
        &mut client,
        "CREATE TABLE e TABLESPACE elsewhere AS SELECT g FROM generate_series(1, 1000) g",
    );
    sql::execute(&mut client, "CREATE DATABASE other");
    sql::execute(
        &mut sql::connect(&cluster.server.database_uri("other")),
        "CREATE TABLE o AS SELECT 1 AS a",
    );
    sql::execute(
        &mut client,
        "BEGIN; INSERT INTO t VALUES (-1, 'prepared'); PREPARE TRANSACTION 'kept'",
    );
    cluster
}

/// Exports the volume, and configures the copy's port and authentication.
fn export(cluster: &Cluster, name: &str, port: u16, more: &[&str]) -> (Server, serde_json::Value) {
    let server = Server {
        pgdata: cluster.layout.compute(name),
        port,
        log: cluster.layout.compute_log(name),
        ..cluster.server.clone()
    };
    let mut command = cluster.quorumctl();
    command
        .args(["--json", "volume", "export", "-D"])
        .arg(&server.pgdata)
        .args(more);
    let printed = capture(&mut command).expect("quorumctl volume export");
    server.trust_loopback().expect("write pg_hba.conf");
    server
        .configure(&Settings::local(port, &cluster.layout.sockets()).with("allow_in_place_tablespaces", "on"))
        .expect("write postgresql.conf");
    let printed = serde_json::from_str(&printed).expect("JSON");
    (server, printed)
}

/// Checks that an ordinary server can start on the copy, finds everything intact, and can write.
fn check_copy(server: &Server, source_dump: &str) {
    for ours in ["backup_label", "pg_quorum"] {
        assert!(
            !server.pgdata.join(ours).exists(),
            "{ours} is in an ordinary cluster"
        );
    }
    check_checksums(server);
    server.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut client = sql::connect(&server.uri());
    assert_eq!(sql::value(&mut client, "SHOW shared_preload_libraries"), "");
    assert_same_dump(source_dump, &dump(server));
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM u"), "0");
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM t WHERE id = -2"),
        "0"
    );
    sql::execute(&mut client, "COMMIT PREPARED 'kept'");
    assert_eq!(
        sql::value(&mut client, "SELECT a FROM t WHERE id = -1"),
        "prepared"
    );
    write_and_check(&mut client, server);
    drop(client);
    // This also holds after a crash, because the copy's WAL is ordinary WAL.
    server.kill_everything().expect("kill the server");
    server.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut client = sql::connect(&server.uri());
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM t WHERE id < -100"),
        "1000"
    );
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

/// `pg_checksums` reads every page of the stopped cluster.
fn check_checksums(server: &Server) {
    let mut command = server.account.command(server.binaries.postgres("pg_checksums"));
    command.args(["--check", "-D"]).arg(&server.pgdata);
    capture(&mut command).expect("pg_checksums --check");
}

fn write_and_check(client: &mut Client, server: &Server) {
    sql::execute(
        client,
        "INSERT INTO t SELECT -g, 'new' FROM generate_series(101, 1100) g",
    );
    sql::execute(client, "INSERT INTO u VALUES (1)");
    sql::execute(client, "CREATE TABLE after AS SELECT * FROM t");
    sql::execute(client, "CHECKPOINT");
    check_amcheck(server);
}

/// The first export is from a running server with a transaction in progress, the second one from the same volume after
/// a clean stop.
#[test]
fn an_exported_volume_starts_without_the_extension() {
    let cluster = filled_cluster("way-back");
    let mut in_progress = cluster.connect();
    sql::execute(
        &mut in_progress,
        "BEGIN; INSERT INTO t VALUES (-2, 'in progress')",
    );
    // This is after the open transaction in the log, so the durable end is after it, too.
    sql::execute(&mut cluster.connect(), "CREATE TABLE last AS SELECT 1 AS a");
    let source = dump(&cluster.server);
    let port = cluster.server.port + 20;
    let (copy, printed) = export(&cluster, "running", port, &[]);
    assert_eq!(printed["databases"], 5, "{printed}");
    assert_eq!(printed["prepared_transactions"], 1, "{printed}");
    // A sequence is logged 32 values ahead: a copy from a running server skips them, as after a crash.
    let ahead = source.replace("'public.s', 1, true", "'public.s', 33, true");
    check_copy(&copy, &ahead);

    // The export has not affected the volume.
    sql::execute(&mut in_progress, "ROLLBACK");
    sql::execute(&mut cluster.connect(), "INSERT INTO e VALUES (0)");
    let source = dump(&cluster.server);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let tablespaces = cluster.layout.root.join("compute/tablespaces");
    let (copy, _) = export(&cluster, "stopped", port, &["--tablespaces", text(&tablespaces)]);
    check_copy(&copy, &with_tablespace_below(&copy, &source, &tablespaces));
}

/// Waits until the standby has replayed everything that the volume's server has written.
fn wait_until_replayed(cluster: &Cluster, standby: &Server) {
    let written = sql::value(&mut cluster.connect(), "SELECT pg_current_wal_insert_lsn()");
    let mut client = sql::connect(&standby.uri());
    let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{written}'");
    wait_for(
        "the standby has replayed the log",
        Duration::from_secs(60),
        || sql::value(&mut client, &has_replayed) == "t",
    );
}

/// The standby gets the log from the nodes alone, while the volume's server starts again. Then it streams from that
/// server, and is promoted in the end.
#[test]
fn a_standby_without_the_extension_follows_the_volume() {
    let cluster = filled_cluster("standby");
    let mut client = cluster.connect();
    let port = cluster.server.port + 20;
    let tablespaces = cluster.layout.root.join("compute/standby-tablespaces");
    let flags = ["--standby", "--tablespaces", text(&tablespaces)];
    let try_export = |flags: &[&str]| {
        let mut command = cluster.quorumctl();
        command
            .args(["volume", "export", "-D"])
            .arg(cluster.layout.compute("tried"));
        capture(command.args(flags)).map_err(|error| format!("{error:#}"))
    };
    let said = try_export(&flags[..1]).expect_err("there is no place for tablespaces");
    assert!(said.contains("--tablespaces"), "{said}");

    // A new tablespace is an obstacle until the next light checkpoint, which this worker logs.
    let worker = cluster.worker("pg_quorum free space");
    kill(worker, Signal::STOP);
    sql::execute(&mut client, "CREATE TABLESPACE newest LOCATION ''");
    let created = sql::value(&mut client, "SELECT pg_current_wal_flush_lsn() - '0/0'");
    let created: u64 = created.parse().expect("a number");
    wait_for(
        "the nodes know that it is durable",
        Duration::from_secs(60),
        || cluster.status().iter().all(|node| node.vdl >= created),
    );
    let said = try_export(&flags).expect_err("the tablespace is new");
    assert!(said.contains("run CHECKPOINT on the volume's server"), "{said}");
    kill(worker, Signal::CONT);
    sql::execute(&mut client, "DROP TABLESPACE newest");
    let much = "SELECT pg_logical_emit_message(false, 'much', repeat('x', 20000000))";
    sql::value(&mut client, much);
    let elsewhere = cluster.layout.root.join("compute/tried-tablespaces");
    let flags_elsewhere = ["--standby", "--tablespaces", text(&elsewhere)];
    wait_for("a light checkpoint", Duration::from_secs(30), || {
        try_export(&flags_elsewhere).is_ok()
    });

    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 2);
    load.wait_for_progress(100, Duration::from_secs(60));
    // Some of the log is before the LSN of the files, and some is after it.
    sql::execute(&mut client, "DELETE FROM t WHERE id % 5 = 0; TRUNCATE wide");
    // These are newer than the checkpoint at which the standby starts.
    for name in ["late", "later"] {
        sql::execute(&mut client, &format!("BEGIN; PREPARE TRANSACTION '{name}'"));
    }
    let (standby, printed) = export(&cluster, "standby", port, &flags);
    assert_eq!(printed["is_standby"], true, "{printed}");
    for statement in [
        "DROP TABLE u",
        "INSERT INTO wide SELECT repeat(md5(g::text), 1000) FROM generate_series(1, 50) g",
        "CREATE TABLE later AS SELECT * FROM t",
        "VACUUM t",
    ] {
        sql::execute(&mut client, statement);
    }
    drop(client);
    let often = Settings::default().with("wal_retrieve_retry_interval", "200ms");
    standby.configure(&often).expect("write postgresql.conf");
    standby.start().unwrap_or_else(|error| panic!("{error:#}"));
    load.wait_for_progress(100, Duration::from_secs(60));
    ledger.finish(load);
    wait_until_replayed(&cluster, &standby);
    ledger.check(&mut sql::connect(&standby.uri()));
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    sql::execute(
        &mut cluster.connect(),
        "INSERT INTO later VALUES (-3, 'new epoch')",
    );
    wait_until_replayed(&cluster, &standby);
    let same_dump = || {
        let expected = with_tablespace_below(&standby, &dump(&cluster.server), &tablespaces);
        assert_same_dump(&expected, &dump(&standby));
    };
    same_dump();

    standby.kill_everything().expect("kill the standby");
    let primary = format!("host=127.0.0.1 port={} user=postgres", cluster.server.port);
    let streams = Settings::default().with("primary_conninfo", primary);
    standby.configure(&streams).expect("write postgresql.conf");
    standby.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut client = sql::connect(&standby.uri());
    wait_for("the standby streams", Duration::from_secs(60), || {
        sql::value(
            &mut client,
            "SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'",
        ) == "1"
    });
    sql::execute(
        &mut cluster.connect(),
        "UPDATE later SET a = 'streamed' WHERE id % 3 = 0",
    );
    wait_until_replayed(&cluster, &standby);
    same_dump();

    assert_eq!(sql::value(&mut client, "SELECT pg_promote()"), "t");
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM pg_prepared_xacts"),
        "3"
    );
    for statement in ["DELETE FROM later", "COMMIT PREPARED 'kept'", "CHECKPOINT"] {
        sql::execute(&mut client, statement);
    }
    check_amcheck(&standby);
    assert_ne!(
        sql::value(&mut cluster.connect(), "SELECT count(*) FROM later"),
        "0"
    );
    drop(client);
    standby.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// Returns the dump that a copy must have which was given a place for its tablespace: it names that place, and nothing
/// else differs.
fn with_tablespace_below(copy: &Server, source_dump: &str, tablespaces: &Path) -> String {
    let oid = std::fs::read_dir(copy.pgdata.join("pg_tblspc"))
        .expect("read pg_tblspc")
        .next()
        .expect("a tablespace")
        .expect("an entry");
    assert!(oid.path().is_symlink());
    let place = tablespaces.join(oid.file_name());
    let relative = format!("pg_tblspc/{}", oid.file_name().to_string_lossy());
    let location = format!("LOCATION '{}'", text(&place));
    // From 17 on, a dump has no path for a tablespace inside the data directory.
    source_dump
        .replace(&format!("LOCATION '{relative}'"), &location)
        .replace("LOCATION ''", &location)
}

#[test]
fn what_cannot_be_exported_leaves_nothing_behind() {
    let cluster = Cluster::start("no-way-back");
    let target = cluster.layout.compute("target");
    let refused = |more: &[&str]| {
        let mut command = cluster.quorumctl();
        command.args(["volume", "export", "-D"]).arg(&target).args(more);
        format!("{:#}", capture(&mut command).expect_err("exported"))
    };
    let said = refused(&["--lsn", "FFFF/0"]);
    assert!(said.contains("the volume ends at"), "{said}");
    assert!(!target.exists());
    cluster
        .server
        .account
        .create_dir(&target)
        .expect("make a directory");
    std::fs::write(target.join("precious"), "x").expect("write a file");
    let said = refused(&[]);
    assert!(said.contains("is not empty"), "{said}");
    assert!(target.join("precious").exists());
    let file = cluster.layout.root.join("segment");
    let mut fetch = cluster.quorumctl();
    fetch.args(["wal", "fetch", "00000002.history"]).arg(&file);
    let said = format!("{:#}", capture(&mut fetch).expect_err("there is no such file"));
    assert!(said.contains("does not have the file"), "{said}");
    assert!(!file.exists());
    assert_eq!(sql::value(&mut cluster.connect(), "SELECT 1"), "1");
}

/// The writer dies before it has reported the last commit as durable, and only one of the three survivors has that commit.
#[test]
fn an_export_has_the_last_commit_after_the_loss_of_the_writer_a_zone_and_one_more_node() {
    for zone in 0..3 {
        let mut cluster = Cluster::start("export-survivors");
        let node = |offset: usize| (2 * zone + offset) % 6;
        let mut client = cluster.connect();
        sql::execute(&mut client, "CREATE EXTENSION pg_quorum; CREATE TABLE a (n int)");
        wait_until_healed(&cluster.server, &[]);
        let link_worker = cluster.link_worker();
        (4..6).for_each(|offset| cluster.kill_node(node(offset)));
        (1..=20).for_each(|n| sql::execute(&mut client, &format!("INSERT INTO a VALUES ({n})")));
        kill(link_worker, Signal::STOP);
        cluster.burn_compute();
        (0..3).for_each(|offset| cluster.kill_node(node(offset)));
        (4..6).for_each(|offset| cluster.start_node(node(offset)));

        let (copy, _) = export(&cluster, "copy", cluster.server.port, &[]);
        copy.start().unwrap_or_else(|error| panic!("{error:#}"));
        assert_eq!(
            sql::value(&mut sql::connect(&copy.uri()), "SELECT count(*) FROM a"),
            "20"
        );
    }
}

/// Three nodes have a record above the VDL. For all they know, a fourth had it too, and the commit was acknowledged.
#[test]
fn a_standby_and_a_fetch_say_that_they_lack_the_last_commits_of_a_dead_writer() {
    let mut cluster = Cluster::start("standby-survivors");
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE a (n int); INSERT INTO a VALUES (1)");
    let file = sql::value(&mut client, "SELECT pg_walfile_name(pg_current_wal_lsn())");
    cluster.wait_until_caught_up();
    (0..3).for_each(|node| cluster.kill_node(node));
    let before = cluster.status().iter().map(|node| node.scl).max();
    let waiting = std::thread::spawn(move || client.batch_execute("INSERT INTO a VALUES (2)"));
    wait_for("the record arrives", Duration::from_secs(60), || {
        Some(cluster.status()[5].scl) > before
    });
    cluster.burn_compute();
    waiting.join().expect("the client").expect_err("no quorum");

    let mut fetch = cluster.quorumctl();
    let fetched = fetch
        .args(["wal", "fetch", &file])
        .arg(cluster.layout.root.join("segment"))
        .output()
        .expect("run quorumctl");
    let mut standby = cluster.quorumctl();
    let exported = standby
        .args(["volume", "export", "--standby", "-D"])
        .arg(cluster.layout.compute("standby"))
        .output()
        .expect("run quorumctl");
    let said = [&fetched, &exported].map(|output| String::from_utf8_lossy(&output.stderr));
    let is_clear =
        |text: &str| text.contains("may have acknowledged commits") && text.contains("volume rebuild");
    assert!(said.iter().all(|text| is_clear(text)), "{said:?}");
    assert!(fetched.status.success() && !exported.status.success());
    let durable = said[1].split_whitespace().last().expect("the value for --lsn");
    export(
        &cluster,
        "standby",
        cluster.server.port,
        &["--standby", "--lsn", durable],
    );
}
