//! Commits whose session, site, connection or journal fails.

use std::net::TcpListener;
use std::process::Command;
use std::thread;

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::region_link::Link;
use pg_quorum_tests::{sql, wait_for};

use crate::sites::rig::{
    CONFLICT, Database, Rig, STOPPED, TIMEOUT, UNKNOWN, assert_fails, code_of, conninfo,
};

const SCHEMA: &str = "CREATE TABLE t (id serial PRIMARY KEY, n int)";
const INSERT: &str = "INSERT INTO t (n) VALUES (1)";
const COUNT: &str = "SELECT count(*) FROM t";

fn wait_for_rows(site: &Database, count: &str) {
    wait_for("the journal has accepted the row", TIMEOUT, || {
        site.value(COUNT) == count
    });
}

/// This client drops a FATAL message that arrives together with the connection's end.
fn assert_unknown(client: &mut postgres::Client, statement: &str) {
    let error = client.batch_execute(statement).expect_err(statement);
    assert!(error.is_closed() || code_of(&error) == UNKNOWN, "{error:?}");
}

/// Without the wait for the site's own log, the sequence's record would die with the site, and the row would not.
#[test]
fn a_killed_site_draws_no_number_twice() {
    let rig = Rig::start("sites-sequence", 2, SCHEMA);
    let site = &rig.sites[1];
    site.execute("ALTER SYSTEM SET wal_writer_delay = '10s'");
    site.execute("SELECT pg_reload_conf()");
    let mut client = site.connect();
    let paused = site.pause_applier();
    thread::scope(|scope| {
        scope.spawn(|| assert!(client.batch_execute(INSERT).is_err()));
        wait_for_rows(&rig.sites[0], "1");
        rig.burn(site);
    });
    std::mem::forget(paused);
    site.execute(INSERT);
    assert_eq!(rig.sites[0].value(COUNT), "2");
    rig.assert_equal();
}

#[test]
fn an_accepted_commit_is_never_reported_as_failed() {
    let rig = Rig::start("sites-accepted", 2, SCHEMA);
    let (site, other) = (&rig.sites[1], &rig.sites[0]);
    // PostgreSQL raises this error after the callbacks of the commit.
    let late_error = "CREATE TEMP TABLE a (id int PRIMARY KEY) ON COMMIT DELETE ROWS; CREATE TEMP TABLE b (id int REFERENCES a)";
    let mut psql = Command::new(site.server.binaries.postgres("psql"));
    psql.args(["-X", "-v", "VERBOSITY=sqlstate", "-d", &site.server.uri()]);
    let output = psql.args(["-c", &format!("{late_error}; {INSERT}")]).output();
    let errors = String::from_utf8(output.expect("run psql").stderr).expect("UTF-8");
    assert!(errors.contains(&format!("FATAL:  {UNKNOWN}")), "{errors}");
    assert_eq!(site.value(COUNT), "1");

    for (signal, rows) in [("pg_cancel_backend", "2"), ("pg_terminate_backend", "3")] {
        let (mut client, mut administrator) = (site.connect(), rig.administrator(site));
        let (pid, paused) = (sql::backend_pid(&mut client), site.pause_applier());
        thread::scope(|scope| {
            let commit = scope.spawn(|| match signal {
                "pg_cancel_backend" => sql::execute(&mut client, INSERT),
                _ => assert_unknown(&mut client, INSERT),
            });
            wait_for_rows(other, rows);
            sql::execute(&mut administrator, &format!("SELECT {signal}({pid})"));
            wait_for("the session has ended", TIMEOUT, || {
                signal == "pg_cancel_backend" || commit.is_finished()
            });
            drop(paused);
        });
        assert_eq!(site.value(COUNT), rows);
    }

    // An earlier entry waits for a lock that has no key.
    let mut client = site.connect();
    let paused = site.pause_applier();
    sql::execute(&mut client, &format!("BEGIN; LOCK t; {INSERT}"));
    other.execute(INSERT);
    thread::scope(|scope| {
        scope.spawn(|| assert_unknown(&mut client, "COMMIT"));
        wait_for_rows(other, "5");
        drop(paused);
    });
    assert_eq!(site.value(COUNT), "5");
    rig.assert_equal();
}

#[test]
fn a_commit_whose_answer_is_lost_is_decided_by_the_journal() {
    let rig = Rig::start("sites-lost", 1, SCHEMA);
    let (mut client, mut locker) = (rig.sites[0].connect(), rig.journal.connect());
    sql::execute(&mut client, &format!("BEGIN; {INSERT}"));
    // The request dies before it is logged.
    sql::execute(&mut locker, "BEGIN; LOCK quorum_sites.journal_sites");
    thread::scope(|scope| {
        scope.spawn(|| assert!(assert_fails(&mut client, "COMMIT", CONFLICT).contains("did not reach")));
        let terminate = "SELECT count(pg_terminate_backend(pid, 60000)) FROM pg_locks WHERE NOT granted";
        wait_for("the request waits", TIMEOUT, || {
            sql::value(&mut locker, terminate) == "1"
        });
        sql::execute(&mut locker, "COMMIT");
    });
    assert_eq!(sql::value(&mut client, COUNT), "0");
}

#[test]
fn a_site_that_is_cut_off_only_reads_and_the_others_go_on() {
    let mut rig = Rig::start("sites-cut", 1, SCHEMA);
    let link = Link::default();
    let site = rig.add_site(Some(&conninfo(&[link.port_to(rig.journal.server.port)])));
    let mut client = site.connect();
    sql::execute(
        &mut client,
        &format!("SET pg_quorum.site_timeout = '2s'; {INSERT}"),
    );
    link.cut();
    rig.sites[0].execute(INSERT);
    assert_fails(&mut client, COUNT, CONFLICT);
    sql::execute(&mut client, "SET pg_quorum.site_local_snapshots = on");
    assert_eq!(sql::value(&mut client, COUNT), "1");
    assert_fails(&mut client, INSERT, CONFLICT);
    link.restore();
    assert_eq!(site.value(COUNT), "2");
    rig.assert_equal();
}

#[test]
fn sites_find_the_journal_past_a_dead_proxy() {
    let rig = Rig::plain("sites-proxy");
    let [closing, silent] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let [closing_port, silent_port] =
        [&closing, &silent].map(|listener| listener.local_addr().expect("its address").port());
    thread::spawn(move || closing.incoming().for_each(drop));
    let (journal, replica_port) = (&rig.journal, free_ports(1));
    let replica = rig.replica_of(journal, replica_port);
    rig.enable(&conninfo(&[
        closing_port,
        silent_port,
        replica_port,
        journal.server.port,
    ]));
    rig.sites[0].execute(&format!("{SCHEMA}; {INSERT}"));
    journal.kill();
    wait_for("the replica has taken over", TIMEOUT, || replica.is_writer());
    rig.sites[0].execute(INSERT);
    assert_eq!(rig.sites[0].value(COUNT), "2");
}

#[test]
fn a_client_reads_its_commit_after_a_failover() {
    let mut rig = Rig::start("sites-failover", 1, SCHEMA);
    let replica = rig.replica_of(&rig.sites[0], free_ports(1));
    assert_fails(&mut replica.connect(), INSERT, "25006");
    rig.sites[0].execute("ALTER SYSTEM SET wal_writer_delay = '10s'");
    rig.sites[0].execute("SELECT pg_reload_conf()");
    // The commit record stays in the writer's buffers.
    let mut client = rig.sites[0].connect();
    sql::execute(&mut client, INSERT);
    rig.sites[0].kill();
    wait_for("the replica has taken over", TIMEOUT, || replica.is_writer());
    let mut client = sql::connect(&format!(
        "{}?options=-cpg_quorum.site_local_snapshots%3Don",
        replica.server.uri()
    ));
    assert_eq!(sql::value(&mut client, COUNT), "1");
    sql::execute(&mut client, INSERT);
    rig.sites[0] = replica;
    rig.add_site(None);
    rig.assert_equal();
}

#[test]
fn sites_refuse_another_journal() {
    let rig = Rig::start("sites-restored", 1, SCHEMA);
    let restored = rig.clone_of(&rig.journal);
    rig.sites[0].execute(INSERT);
    restored.stop();
    rig.journal
        .server
        .stop(ShutdownMode::Fast)
        .expect("the journal stops although a site reads it");
    let mut server = restored.server;
    server.port = rig.journal.server.port;
    server
        .configure(&Settings::default().with("port", server.port))
        .expect("write postgresql.conf");
    server.start().expect("start the restored journal");
    assert!(
        rig.wait_until_stopped(&rig.sites[0])
            .contains("belongs to the journal in volume")
    );
    let mut client = rig.administrator(&rig.sites[0]);
    assert_fails(&mut client, INSERT, STOPPED);
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    rig.journal.start();
    wait_for("the site follows again", TIMEOUT, || {
        sql::value(&mut client, "SELECT state FROM quorum.site_status()") == "following"
    });
    sql::execute(&mut client, INSERT);
    assert_eq!(sql::value(&mut client, COUNT), "2");
}
