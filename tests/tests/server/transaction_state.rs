//! Old files of transaction state stay on the nodes until they are read, and then give a stock server's answers.

use std::fs::{self, File};
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{replica, sql, wait_for};
use postgres::{Client, NoTls};
use types::SlruKind;

const FILE_BYTES: u64 = 32 * 8192;
/// The transaction IDs in a file of `pg_xact`.
const XID_STEP: u64 = 1 << 20;
/// More multixacts, and more members, than a file has.
const MULTI_STEP: u64 = 70_000;
const STEPS: u64 = 3;
const ANSWERS: &str = "SELECT string_agg(concat_ws(' ', id, pg_xact_status(id), pg_xact_commit_timestamp(id::xid), \
    (SELECT array_agg(m) FROM pg_get_multixact_members(multi) m)), E'\n' ORDER BY id) FROM noted";

/// Sets the counters of a stopped stock cluster, and creates the files that they point into.
fn jump(server: &Server, xid: u64, multi: u64) {
    let low = xid % (1 << 32);
    for (kind, page) in [
        (SlruKind::Clog, low / 32_768),
        (SlruKind::MultiXactOffset, multi / 2048),
        (SlruKind::MultiXactMember, multi / 1636),
    ] {
        let path = server
            .pgdata
            .join(format!("{}/{:04X}", kind.directory(), page / 32));
        let file = File::options().create(true).append(true).open(&path);
        file.and_then(|file| file.set_len(FILE_BYTES))
            .expect("create a file");
        server.account.own(&path).expect("chown");
    }
    let flags = format!("-e {} -x {low} -m {multi},1 -O {multi}", xid >> 32);
    let mut reset = server.account.command(server.binaries.postgres("pg_resetwal"));
    capture(reset.args(flags.split(' ')).arg(&server.pgdata)).expect("pg_resetwal");
}

fn freeze(server: &Server) {
    sql::execute(
        &mut sql::connect(&server.uri()),
        "ALTER DATABASE template0 ALLOW_CONNECTIONS true",
    );
    for database in ["template0", "template1", "postgres"] {
        sql::execute(
            &mut sql::connect(&server.database_uri(database)),
            "VACUUM (FREEZE)",
        );
    }
}

/// Commits and aborts transactions that create a multixact each, and notes their IDs.
fn transact(client: &mut Client) {
    for end in ["COMMIT", "ROLLBACK", "COMMIT"] {
        sql::execute(
            client,
            "BEGIN; SELECT FROM locked FOR SHARE; SAVEPOINT s; SELECT FROM locked FOR UPDATE",
        );
        let ids = sql::value(
            client,
            "SELECT format('%L, %L', pg_current_xact_id(), xmax) FROM locked",
        );
        sql::execute(client, &format!("{end}; INSERT INTO noted VALUES ({ids})"));
    }
}

/// Imports a cluster with transactions in four files of each kind, from `first_xid` on. The prepared transaction `old` is in
/// the second ones. Returns the stock server's [`ANSWERS`], too.
fn aged_cluster(name: &str, first_xid: u64) -> (Cluster, String) {
    let settings = Settings::default()
        .with("track_commit_timestamp", "on")
        .with("max_prepared_transactions", 2)
        .with("autovacuum", "off");
    let plan = Plan {
        settings: settings.clone().with("pg_quorum.lease", "5s"),
        ..Plan::default()
    };
    let cluster = Cluster::nodes_only(name, plan);
    let server = &cluster.server;
    cluster.make_stock_cluster(&[]);
    let mut xid = 0;
    while xid < first_xid {
        xid = first_xid.min(xid + 2_000_000_000);
        jump(server, xid, 1);
        cluster.start_server();
        freeze(server);
        server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    }
    server.configure(&settings).expect("write postgresql.conf");
    let mut answers = String::new();
    for step in 0..=STEPS {
        if step > 0 {
            jump(server, first_xid + step * XID_STEP + 1000, step * MULTI_STEP);
        }
        cluster.start_server();
        let mut client = cluster.connect();
        match step {
            0 => sql::execute(
                &mut client,
                "CREATE TABLE noted (id xid8, multi xid); CREATE TABLE locked AS SELECT 1; CREATE TABLE late (a int)",
            ),
            1 => sql::execute(
                &mut client,
                "BEGIN; INSERT INTO late VALUES (1); SAVEPOINT s; INSERT INTO late VALUES (2); PREPARE TRANSACTION 'old'",
            ),
            _ => {}
        }
        transact(&mut client);
        answers = sql::value(&mut client, ANSWERS);
        server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    }
    assert_eq!(answers.matches("aborted").count(), 4, "{answers}");
    let settings = cluster
        .settings(server.port)
        .with("primary_conninfo", server.uri());
    server.configure(&settings).expect("write postgresql.conf");
    cluster.start_server();
    (cluster, answers)
}

fn files(server: &Server, kind: SlruKind) -> Vec<fs::Metadata> {
    let entries = fs::read_dir(server.pgdata.join(kind.directory())).expect("list the files");
    entries.flatten().flat_map(|entry| entry.metadata()).collect()
}

fn assert_few_files_are_local(server: &Server) {
    for kind in [SlruKind::CommitTs, SlruKind::MultiXactMember] {
        let local = files(server, kind).iter().filter(|file| file.is_file()).count();
        assert!(local <= 3, "{} has {local} files", kind.directory());
    }
}

fn connect(server: &Server) -> Client {
    wait_for("the server answers", Duration::from_secs(120), || {
        Client::connect(&server.uri(), NoTls).is_ok_and(|mut client| client.batch_execute("SELECT").is_ok())
    });
    sql::connect(&server.uri())
}

fn assert_answers(server: &Server, expected: &str) {
    std::thread::scope(|scope| {
        for mut client in [(); 3].map(|()| connect(server)) {
            scope.spawn(move || assert_eq!(sql::value(&mut client, ANSWERS), expected));
        }
    });
}

fn crash_restart(cluster: &Cluster) {
    let attaches = || cluster.server_log().matches("attached to volume").count();
    let (mut client, before) = (connect(&cluster.server), attaches());
    kill(sql::backend_pid(&mut client), Signal::KILL);
    wait_for("the server attaches", Duration::from_secs(120), || {
        attaches() > before
    });
    connect(&cluster.server);
}

#[test]
fn no_kind_of_start_fetches_old_files_and_all_answers_stay_across_the_wraparound() {
    let (mut cluster, expected) = aged_cluster("state-starts", (1 << 32) - 2 * XID_STEP);
    crash_restart(&cluster);
    assert_few_files_are_local(&cluster.server);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    assert_few_files_are_local(&cluster.server);

    let successor = cluster.create_successor(1);
    successor.start().expect("start the replica");
    assert_few_files_are_local(&successor);
    // The writer needs an old file in a critical section, and the replica in redo.
    let (mut writer, mut reader) = (connect(&cluster.server), connect(&successor));
    sql::execute(&mut writer, "COMMIT PREPARED 'old'");
    replica::catch_up(&mut writer, &mut reader);
    let late = "SELECT count(pg_xact_commit_timestamp(xmin)) FROM late";
    assert_eq!(sql::value(&mut reader, late), "2");
    assert_answers(&cluster.server, &expected);
    assert_answers(&successor, &expected);

    let former = cluster.fail_over_to(successor);
    assert_few_files_are_local(&cluster.server);
    assert_answers(&cluster.server, &expected);
    wait_for("the former writer follows", Duration::from_secs(120), || {
        former.is_replica()
    });
    connect(&former);
    // The replica reads under an epoch that its attach did not know.
    crash_restart(&cluster);
    assert_answers(&former, &expected);
    former.stop(ShutdownMode::Fast).expect("pg_ctl stop");

    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    assert_few_files_are_local(&cluster.server);
    cluster.kill_node(0);
    cluster.pause_node(1);
    assert_answers(&cluster.server, &expected);
    assert_eq!(sql::value(&mut cluster.connect(), late), "2");
}

#[test]
fn a_file_that_cannot_be_fetched_is_an_error_and_vacuum_removes_files_that_never_were() {
    let (mut cluster, expected) = aged_cluster("state-outage", 0);
    let reads_on = Settings::default().with("pg_quorum.stale_reads_timeout", 0);
    cluster
        .server
        .configure(&reads_on)
        .expect("write postgresql.conf");
    cluster.server.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
    cluster.start_server();
    let mut client = connect(&cluster.server);
    let status = |step: u64| format!("SELECT pg_xact_status('{}')", step * XID_STEP + 1000);
    assert_eq!(sql::value(&mut client, &status(STEPS)), "committed");
    sql::execute(&mut client, "SET statement_timeout = '500ms'");
    (0..6).for_each(|node| cluster.kill_node(node));
    let error = client.batch_execute(&status(2)).expect_err("only the nodes know");
    let message = sql::message(&error);
    assert!(message.contains("could not access status"), "{message}");
    (0..6).for_each(|node| cluster.start_node(node));
    assert_answers(&cluster.server, &expected);

    crash_restart(&cluster);
    sql::execute(&mut cluster.connect(), "ROLLBACK PREPARED 'old'");
    freeze(&cluster.server);
    for kind in SlruKind::ALL {
        assert_eq!(files(&cluster.server, kind).len(), 1, "{}", kind.directory());
    }
    crash_restart(&cluster);
    let counts = "SELECT (count(*), (SELECT count(*) FROM late)) FROM noted";
    assert_eq!(sql::value(&mut cluster.connect(), counts), "(12,0)");
}

/// A replica's redo begins before its attach, so it initializes and changes pages of files that are placeholders.
#[test]
fn redo_reaches_into_old_files_for_recent_commits_and_for_a_long_transaction() {
    let settings = Settings::default().with("track_commit_timestamp", "on");
    let mut cluster = Cluster::start_with(
        "state-redo",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    let (mut writer, mut long) = (cluster.connect(), cluster.connect());
    let fill_a_file = "DO $$ BEGIN FOR i IN 1..27000 LOOP BEGIN INSERT INTO t VALUES (i); \
        EXCEPTION WHEN unique_violation THEN NULL; END; END LOOP; END $$";
    sql::execute(&mut writer, "CREATE TABLE t (a int)");
    sql::execute(&mut writer, fill_a_file);
    sql::execute(&mut long, "BEGIN; INSERT INTO t VALUES (0)");
    for statement in [fill_a_file, "CHECKPOINT", fill_a_file] {
        sql::execute(&mut writer, statement);
    }
    let standby = cluster.create_replica();
    standby.start().expect("start the replica");
    assert!(standby.pgdata.join("pg_commit_ts/0001").is_symlink());
    sql::execute(&mut long, "COMMIT");
    let mut reader = connect(&standby);
    replica::catch_up(&mut writer, &mut reader);
    let times = "SELECT array_agg(g ORDER BY g) FROM (SELECT pg_xact_commit_timestamp(xmin), count(*) FROM t GROUP BY 1) g";
    let expected = sql::value(&mut connect(&cluster.server), times);
    assert_eq!(expected.matches(",27000)").count(), 3, "{expected}");
    assert_eq!(sql::value(&mut reader, times), expected);
    crash_restart(&cluster);
    assert_eq!(sql::value(&mut cluster.connect(), times), expected);
}
