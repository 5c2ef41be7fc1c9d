//! Transactions of different sites that meet: in the journal, or in the applier's locks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pg_quorum_tests::bank::{self, Bank};
use pg_quorum_tests::region_link::Link;
use pg_quorum_tests::{sql, wait_for};

use crate::sites::rig::{CONFLICT, Database, Rig, TIMEOUT, assert_fails, code_of, conninfo};

/// Commits `first` at one site, and then runs `second` at the other, which has not applied that. Returns its SQLSTATE.
fn race(rig: &Rig, first: &str, second: &str) -> String {
    let mut late = rig.sites[1].connect();
    let paused = rig.sites[1].pause_applier();
    sql::execute(&mut late, "SET pg_quorum.site_local_snapshots = on");
    rig.sites[0].execute(first);
    sql::execute(&mut late, &format!("BEGIN; {second}"));
    let outcome = late.batch_execute("COMMIT");
    drop(paused);
    outcome
        .err()
        .map_or(String::new(), |error| code_of(&error).to_owned())
}

#[test]
fn a_parent_is_not_deleted_under_a_child_from_afar() {
    let schema = "CREATE TABLE parent (id int PRIMARY KEY, note text); CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent);
                  INSERT INTO parent SELECT generate_series(1, 4)";
    let rig = Rig::start("sites-parent", 2, schema);
    // The child's entry is applied before the deletion asks the journal, so only the applier's lock can stop that.
    let mut deleter = rig.sites[1].connect();
    sql::execute(&mut deleter, "BEGIN; DELETE FROM parent WHERE id = 1");
    rig.sites[0].execute("INSERT INTO child VALUES (1, 1)");
    assert_eq!(rig.sites[1].value("SELECT count(*) FROM child"), "1");
    assert_fails(&mut deleter, "COMMIT", CONFLICT);
    assert_eq!(
        race(
            &rig,
            "INSERT INTO child VALUES (2, 2)",
            "DELETE FROM parent WHERE id = 2"
        ),
        CONFLICT
    );
    assert_eq!(
        race(
            &rig,
            "DELETE FROM parent WHERE id = 3",
            "INSERT INTO child VALUES (3, 3)"
        ),
        CONFLICT
    );
    // A change of another column is no conflict.
    sql::execute(&mut deleter, "BEGIN; UPDATE parent SET note = 'x' WHERE id = 4");
    rig.sites[0].execute("INSERT INTO child VALUES (4, 4)");
    sql::execute(&mut deleter, "COMMIT");
    rig.assert_equal();
}

#[test]
fn equal_values_of_every_type_conflict() {
    let rig = Rig::start("sites-types", 2, "");
    // The types get other OIDs at the second site.
    rig.sites[1].execute("CREATE TEMP TABLE shift (a text PRIMARY KEY)");
    rig.sites[0].execute(
        "CREATE TYPE mood AS ENUM ('low', 'high'); CREATE DOMAIN feeling AS mood; CREATE TYPE pair AS (mood mood, n numeric);
         CREATE TYPE span AS RANGE (subtype = float8); CREATE DOMAIN label AS text; CREATE EXTENSION citext",
    );
    let oid = |site: &Database| site.value("SELECT 'mood'::regtype::oid");
    assert_ne!(oid(&rig.sites[0]), oid(&rig.sites[1]));
    let cases = [
        ("mood UNIQUE", "'low'", "'low'"),
        ("feeling UNIQUE", "'low'", "'low'"),
        ("mood[] UNIQUE", "'{low}'", "'{low}'"),
        ("label[] UNIQUE", "'{a}'", "'{a}'"),
        ("pair UNIQUE", "'(low,1.0)'", "'(low,1.00)'"),
        ("span UNIQUE", "'[0,1)'", "'[-0,1)'"),
        ("span_multirange UNIQUE", "'{[0,2)}'", "'{[0,1),[1,2)}'"),
        ("numeric UNIQUE", "1.0", "1.000"),
        ("float8 UNIQUE", "'0'", "'-0'"),
        ("interval UNIQUE", "'1 day'", "'24 hours'"),
        ("bpchar UNIQUE", "'a'", "'a  '"),
        ("jsonb UNIQUE", "'[1.0]'", "'[1]'"),
        ("citext UNIQUE", "'a'", "'A'"),
        ("varbit UNIQUE", "'101'", "'101'"),
        ("int UNIQUE NULLS NOT DISTINCT", "NULL", "NULL"),
        ("int4range, EXCLUDE USING gist (v WITH &&)", "'[1,5)'", "'[4,9)'"),
        (
            "text); CREATE UNIQUE INDEX ON t (lower(v)) WHERE (v <> ''",
            "'a'",
            "'A'",
        ),
    ];
    for (column, one, other) in cases {
        assert_values_conflict(&rig, column, one, other);
    }
    rig.assert_equal();
}

fn assert_values_conflict(rig: &Rig, column: &str, one: &str, other: &str) {
    rig.sites[0].execute(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t (v {column})"));
    let [first, second] = [one, other].map(|value| format!("INSERT INTO t VALUES ({value})"));
    assert_eq!(race(rig, &first, &second), CONFLICT, "{column}");
    assert_fails(
        &mut rig.sites[1].connect(),
        &second,
        if column.contains("EXCLUDE") {
            "23P01"
        } else {
            "23505"
        },
    );
}

mod needs_icu {
    use super::*;

    #[test]
    fn texts_that_a_collation_finds_equal_conflict() {
        let rig = Rig::start("sites-collation", 2, "");
        // The collation gets another OID at the second site.
        rig.sites[1].execute("CREATE TEMP TABLE shift (a text PRIMARY KEY)");
        rig.sites[0].execute(
            "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
        );
        assert_values_conflict(&rig, "text COLLATE caseless UNIQUE", "'a'", "'A'");
        rig.assert_equal();
    }
}

#[test]
fn a_migration_ends_beside_traffic() {
    let rig = Rig::start("sites-migration", 2, bank::SCHEMA);
    let bank = Bank::start(&rig.uris());
    for step in 0..6 {
        bank.wait_for_progress();
        let migration = format!(
            "ALTER TABLE transfers ADD c{step} int DEFAULT {step}; CREATE INDEX ON transfers (c{step})"
        );
        rig.sites[step % 2].execute(&migration);
    }
    // The fence outlasts its lease, because the applier renews it.
    rig.sites[0].execute("CREATE TABLE slow (); SELECT pg_sleep(12)");
    bank.wait_for_progress();
    rig.audit(bank);
}

#[test]
fn a_far_site_gets_its_turn() {
    let mut rig = Rig::start(
        "sites-far",
        1,
        "CREATE TABLE hot (id int PRIMARY KEY, n int); INSERT INTO hot VALUES (1, 0)",
    );
    let link = Link::default();
    let far = rig.add_site(Some(&conninfo(&[link.port_to(rig.journal.server.port)])));
    link.set_delay(Duration::from_millis(40));
    for has_local_snapshots in [false, true] {
        let mut client = far.connect();
        sql::execute(
            &mut client,
            &format!("SET pg_quorum.site_local_snapshots = {has_local_snapshots}"),
        );
        let statements = [&["BEGIN"][..], &["UPDATE hot SET n = 0"; 5], &["COMMIT"]].concat();
        let mut times = [(); 11].map(|()| {
            let began = Instant::now();
            statements
                .iter()
                .for_each(|statement| sql::execute(&mut client, statement));
            began.elapsed()
        });
        times.sort();
        println!(
            "five writes at 40 ms each way, local snapshots {has_local_snapshots}: {:?}",
            times[5]
        );
    }
    let must_stop = AtomicBool::new(false);
    let increment = |client: &mut postgres::Client| match client.batch_execute("UPDATE hot SET n = n + 1") {
        Ok(()) => 1,
        Err(error) if code_of(&error) == CONFLICT => 0,
        Err(error) => panic!("{}", sql::message(&error)),
    };
    let (near_wins, far_wins) = thread::scope(|scope| {
        let near = scope.spawn(|| {
            let (mut client, mut wins) = (rig.sites[0].connect(), 0);
            while !must_stop.load(Ordering::Relaxed) {
                wins += increment(&mut client);
            }
            wins
        });
        let mut client = far.connect();
        let far_wins: i32 = (0..60).map(|_| increment(&mut client)).sum();
        must_stop.store(true, Ordering::Relaxed);
        (near.join().expect("the near client"), far_wins)
    });
    println!("the near site has won {near_wins} times, the far one {far_wins} of 60");
    assert!(far_wins >= 3 && near_wins >= 3);
    assert_eq!(far.value("SELECT n FROM hot"), (near_wins + far_wins).to_string());
}

/// Sends Parse, Bind, Execute and Flush, but no Sync. The driver cannot stop there.
fn run_without_sync(site: &Database, statement: &str) -> TcpStream {
    let message = |tag: &[u8], body: &[u8]| [tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat();
    let mut socket = TcpStream::connect(("127.0.0.1", site.server.port)).expect("connect");
    let messages = [
        message(b"", b"\0\x03\0\0user\0postgres\0\0"),
        message(b"P", format!("\0{statement}\0\0\0").as_bytes()),
        message(b"B", &[0; 8]),
        message(b"E", &[0; 5]),
        message(b"H", b""),
    ];
    socket.write_all(&messages.concat()).expect("send");
    socket
}

#[test]
fn no_state_of_a_client_holds_the_applier() {
    const LOCK: &str = "UPDATE t SET n = -1";
    let rig = Rig::start(
        "sites-blockers",
        2,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)",
    );
    let site = &rig.sites[1];
    let overtake = || {
        let is_locked = "SELECT EXISTS (SELECT FROM t, pg_stat_activity WHERE t.xmax = backend_xid)";
        wait_for("the row is locked", TIMEOUT, || site.value(is_locked) == "t");
        let committed = rig.sites[0].value("UPDATE t SET n = n + 1 RETURNING n");
        assert_eq!(site.value("SELECT n FROM t"), committed);
    };
    let mut client = site.connect();
    for next in [
        "SELECT 1",
        "COMMIT",
        "ROLLBACK TO s; RELEASE s; COMMIT",
        "SELECT FROM scratch",
    ] {
        sql::execute(
            &mut client,
            &format!("BEGIN; CREATE TEMP TABLE scratch (); {LOCK}; SAVEPOINT s"),
        );
        if next != "SELECT 1" {
            assert_fails(&mut client, "SELECT 1 / 0", "22012");
        }
        overtake();
        assert_fails(&mut client, next, CONFLICT);
        if !next.ends_with("COMMIT") {
            assert_fails(&mut client, "ROLLBACK TO s", CONFLICT);
        }
        sql::execute(&mut client, "ROLLBACK; SELECT 1");
    }
    let stubborn = "DO $$ BEGIN LOOP BEGIN PERFORM pg_sleep(600); EXCEPTION WHEN query_canceled THEN END; END LOOP; END $$";
    // The same session runs both, so it survives the first.
    for busy in ["SELECT pg_sleep(600)", stubborn] {
        thread::scope(|scope| {
            scope.spawn(|| assert_fails(&mut client, &format!("{LOCK}; {busy}"), CONFLICT));
            overtake();
        });
    }
    let mut socket = run_without_sync(site, LOCK);
    overtake();
    let mut received = Vec::new();
    socket
        .read_to_end(&mut received)
        .expect("read until the session ends");
    assert!(String::from_utf8_lossy(&received).contains("C40001"));
    rig.assert_equal();
}
