//! What a client learns when something interferes with its commit: success, a true failure, or that the outcome is unknown.
//!
//! These tests read the messages themselves. A driver may report the end of a session in place of the answer before it.

use std::collections::BTreeSet;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use deployment::{Signal, kill};
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql::{cancel, connect, execute, value};

use super::wire::{Protocol, Wire};
use crate::failovers::group::start;
use crate::forwarding::rig::Rig;

/// A commit that has inserted into `slow` waits for the advisory lock 1.
const SCHEMA: &str = "
    CREATE TABLE slow (id int); CREATE TABLE bystander (id int);
    CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON slow INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold()";
const WAITS_FOR_QUORUM: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND state = 'active' AND wait_event_type <> 'Lock')";

#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    Committed,
    /// With the SQLSTATE.
    Failed(String),
    /// The session has ended with 08007.
    Unknown,
    /// The session has ended without an error.
    Disconnected,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Interference {
    Cancel,
    Terminate,
    StatementTimeout,
    RecoveryConflict,
}

#[test]
fn a_committed_write_is_never_reported_as_failed() {
    use Interference::{Cancel, RecoveryConflict, StatementTimeout, Terminate};
    let rig = Rig::start("forwarding-commits", &[0]);
    rig.configure("max_standby_streaming_delay", "0");
    rig.define(SCHEMA);
    let mut writer = rig.writer();
    let mut id = 0;
    for is_explicit in [true, false] {
        // While the writer commits.
        for interference in [Cancel, Terminate, StatementTimeout, RecoveryConflict] {
            id += 1;
            execute(&mut writer, "SELECT pg_advisory_lock(1)");
            let (pid, commit) = begin_commit(&rig, id, is_explicit, interference);
            rig.wait_for_a_lock_wait();
            interfere(&rig, pid, interference);
            execute(&mut writer, "SELECT pg_advisory_unlock(1)");
            check(&rig, id, commit, &format!("{interference:?} in the commit"));
        }
        // While the session waits for replay.
        for interference in [Cancel, Terminate, StatementTimeout] {
            id += 1;
            rig.pause_replay(0);
            let (pid, commit) = begin_commit(&rig, id, is_explicit, interference);
            rig.wait_on_writer(&format!("SELECT EXISTS (SELECT FROM slow WHERE id = {id})"));
            interfere(&rig, pid, interference);
            rig.resume_replay(0);
            check(&rig, id, commit, &format!("{interference:?} after the commit"));
        }
    }
}

/// Inserts a row into `slow` and commits, with a lock on `bystander` on the replica. Returns the session's process.
fn begin_commit(
    rig: &Rig,
    id: i32,
    is_explicit: bool,
    interference: Interference,
) -> (u32, JoinHandle<Outcome>) {
    let mut session = Wire::open(rig.replica(0));
    let pid = session.pid;
    // Opening the companion shall not count against the timeout.
    succeed(&mut session, "DELETE FROM slow WHERE false");
    if interference == Interference::StatementTimeout {
        succeed(&mut session, "SET statement_timeout = '2s'");
    }
    let work = format!("TABLE bystander; INSERT INTO slow VALUES ({id})");
    if is_explicit {
        succeed(&mut session, &format!("BEGIN; {work}"));
    }
    (
        pid,
        send(session, if is_explicit { "COMMIT".into() } else { work }),
    )
}

fn interfere(rig: &Rig, pid: u32, interference: Interference) {
    let mut replica = connect(&rig.replica(0).uri());
    let has_run_for = |time| {
        format!(
            "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE pid = {pid} AND state = 'active' AND now() < query_start + '{time}')"
        )
    };
    match interference {
        Interference::Cancel => cancel(pid),
        Interference::Terminate => kill(pid, Signal::TERM),
        Interference::StatementTimeout => wait_until(&mut replica, &has_run_for("3s")),
        Interference::RecoveryConflict => {
            execute(
                &mut rig.writer(),
                "BEGIN; LOCK bystander; INSERT INTO bystander VALUES (1); COMMIT",
            );
            // Redo signals the session immediately. It then waits for the lock, unless the session has given way.
            let end = value(&mut rig.writer(), "SELECT quorum.durable_lsn()");
            let has_met = format!(
                "SELECT pg_last_wal_replay_lsn() >= '{end}' OR EXISTS (SELECT FROM pg_locks WHERE NOT granted)"
            );
            wait_until(&mut replica, &has_met);
        }
    }
}

fn check(rig: &Rig, id: i32, commit: JoinHandle<Outcome>, what: &str) {
    let outcome = commit.join().expect("the client");
    let mut writer = rig.writer();
    // The lock waits for a companion that is still committing.
    let count = format!("BEGIN; LOCK slow IN SHARE MODE; SELECT count(*) FROM slow WHERE id = {id}");
    let rows = value(&mut writer, &count);
    println!("{what}: {outcome:?}, {rows} rows");
    match outcome {
        Outcome::Committed => assert_eq!(rows, "1", "{what}"),
        Outcome::Failed(code) => assert_eq!(rows, "0", "{what}: {code}"),
        Outcome::Unknown | Outcome::Disconnected => {}
    }
}

fn send(mut session: Wire, statements: String) -> JoinHandle<Outcome> {
    thread::spawn(move || outcome(&mut session, Protocol::Simple, &statements))
}

fn outcome(session: &mut Wire, protocol: Protocol, statements: &str) -> Outcome {
    let answers = session.run(protocol, &[statements]);
    let goes_on = answers.last().is_some_and(|last| last.starts_with('Z'));
    let error = answers.iter().find(|answer| answer.starts_with("E "));
    match error.and_then(|error| error.split('|').find_map(|field| field.strip_prefix('C'))) {
        Some("08007") if !goes_on => Outcome::Unknown,
        Some(code) => Outcome::Failed(code.to_owned()),
        None if goes_on => Outcome::Committed,
        None => Outcome::Disconnected,
    }
}

#[track_caller]
fn succeed(session: &mut Wire, statements: &str) {
    assert_eq!(
        outcome(session, Protocol::Simple, statements),
        Outcome::Committed,
        "{statements}"
    );
}

#[test]
fn a_killed_writer_ends_sessions_and_only_a_commit_has_an_unknown_outcome() {
    let rig = Rig::start("forwarding-killed", &[0]);
    rig.define(SCHEMA);
    let [
        mut reader,
        mut idle,
        mut between,
        mut waiting,
        mut before_record,
        mut after_record,
    ] = std::array::from_fn(|_| Wire::open(rig.replica(0)));
    let mut holder = rig.writer();
    succeed(
        &mut idle,
        "INSERT INTO slow VALUES (1); SELECT pg_advisory_lock(2)",
    );
    execute(&mut holder, "SELECT pg_advisory_lock(1)");
    succeed(&mut between, "BEGIN; INSERT INTO slow VALUES (2)");
    succeed(&mut waiting, "BEGIN; INSERT INTO slow VALUES (3)");
    succeed(&mut before_record, "BEGIN; INSERT INTO slow VALUES (4)");
    succeed(&mut after_record, "BEGIN; INSERT INTO bystander VALUES (5)");
    let waiting = send(waiting, "SELECT pg_advisory_lock(1)".into());
    let before_record = send(before_record, "COMMIT".into());
    wait_until(&mut holder, "SELECT count(*) = 2 FROM pg_locks WHERE NOT granted");

    // Without a write quorum, the commit waits with its record in the log.
    (0..3).for_each(|node| rig.group.cluster.pause_node(node));
    let after_record = send(after_record, "COMMIT".into());
    wait_until(&mut holder, WAITS_FOR_QUORUM);
    rig.group
        .cluster
        .server
        .kill_everything()
        .expect("kill the writer");
    (0..3).for_each(|node| rig.group.cluster.resume_node(node));
    for commit in [before_record, after_record] {
        assert_eq!(commit.join().expect("the client"), Outcome::Unknown);
    }
    assert_eq!(
        waiting.join().expect("the client"),
        Outcome::Failed("08006".into())
    );

    // A session without a companion reads on, and can write when there is a writer again.
    let refused = outcome(&mut reader, Protocol::Simple, "INSERT INTO slow VALUES (6)");
    assert_eq!(refused, Outcome::Failed("08001".into()));
    succeed(&mut reader, "TABLE slow");
    start(&rig.group.cluster.server);
    rig.group.wait_until_all_follow();
    succeed(&mut reader, "INSERT INTO slow VALUES (7)");

    // The others have lost their locks and their work, which a new companion would hide.
    for session in [&mut idle, &mut between] {
        let mut answer = |statements| outcome(session, Protocol::Simple, statements);
        assert_eq!(
            answer("INSERT INTO slow VALUES (8); COMMIT"),
            Outcome::Failed("08006".into())
        );
        assert_eq!(answer("ROLLBACK"), Outcome::Disconnected);
    }
    let rows = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM slow";
    assert_eq!(value(&mut rig.writer(), rows), "1 7");
}

/// A cancel may arrive at any moment of a statement, its commit and its wait for replay, and reach the companion later still.
#[test]
fn under_a_stream_of_cancels_exactly_the_acknowledged_writes_commit() {
    let rig = Rig::start("forwarding-cancels", &[0]);
    let mut session = Wire::open(rig.replica(0));
    succeed(&mut session, "DELETE FROM t");
    let pid = session.pid;
    let client = thread::spawn(move || {
        let (mut acknowledged, mut canceled) = (BTreeSet::new(), 0);
        for number in 0.. {
            let insert = format!("INSERT INTO t VALUES ({number})");
            let protocol = [Protocol::Simple, Protocol::Extended][number as usize % 2];
            match outcome(&mut session, protocol, &insert) {
                Outcome::Committed => drop(acknowledged.insert(number)),
                Outcome::Failed(code) if code == "57014" => canceled += 1,
                other => panic!("{insert}: {other:?}"),
            }
            if acknowledged.len().min(canceled) >= 100 {
                break;
            }
        }
        acknowledged
    });
    while !client.is_finished() {
        cancel(pid);
        thread::sleep(Duration::from_micros(1 << rand::random_range(8..17)));
    }
    let acknowledged = client.join().expect("the client");
    let rows = rig.writer().query("TABLE t", &[]).expect("read");
    let committed = BTreeSet::<i32>::from_iter(rows.iter().map(|row| row.get(0)));
    assert_eq!(&committed ^ &acknowledged, BTreeSet::new());
}

/// The writer has no quorum, so its commit is not durable, whatever becomes of the companion's wait.
#[test]
fn a_cancel_does_not_acknowledge_a_commit_that_lacks_a_quorum() {
    let rig = Rig::start("forwarding-no-quorum", &[0]);
    let mut session = Wire::open(rig.replica(0));
    let pid = session.pid;
    succeed(&mut session, "SET pg_quorum.forward_wait = 0");
    succeed(&mut session, "BEGIN; INSERT INTO t VALUES (1)");
    let mut writer = rig.writer();
    (0..3).for_each(|node| rig.group.cluster.pause_node(node));
    let commit = send(session, "COMMIT".into());
    wait_until(&mut writer, WAITS_FOR_QUORUM);
    cancel(pid);
    let cancel_companion =
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE backend_xid IS NOT NULL";
    assert_eq!(value(&mut writer, cancel_companion), "t");
    // This gives a wrong answer the time to arrive.
    thread::sleep(Duration::from_millis(500));
    rig.group
        .cluster
        .server
        .kill_everything()
        .expect("kill the writer");
    assert_eq!(commit.join().expect("the client"), Outcome::Unknown);
}
