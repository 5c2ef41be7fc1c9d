//! `pg_quorum.activity` and `pg_quorum.admission`, as an agent uses them.

use std::sync::atomic::{AtomicU32, Ordering};

use deployment::{Server, Signal, kill};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{replica, sql, wait_for};
use postgres::error::SqlState;
use postgres::{Client, NoTls};
use serde_json::json;

use crate::admission::setup::*;

#[test]
fn every_client_is_either_counted_or_refused() {
    let cluster = prepare("admission-activity");
    cluster.start_server();
    let (server, agent) = (&cluster.server, &mut local(&cluster, &cluster.server));
    sql::execute(agent, r#"CREATE ROLE "Watch,dog" LOGIN"#);
    assert_eq!(activity(agent)["link_pid"], cluster.link_worker());
    assert_ne!(activity(agent)["commits"], 0);
    for check in [
        logins_are_counted_and_failed_ones_leave_the_server_idle,
        only_a_superusers_session_closes_admission,
        ignored_roles_apply_to_open_sessions,
        closed_admission_lets_only_admitted_clients_replicas_and_cancels_in,
        no_client_gets_in_after_a_count_of_zero,
    ] {
        check(server, agent);
        wait_for_no_client(agent);
    }
    a_crash_resets_counts_and_admission(&cluster, agent);
    a_postmaster_that_refuses_clients_does_so_at_the_header(server);
}

fn watchdog(server: &Server) -> Client {
    sql::connect(&format!("{} user=Watch,dog", direct(server)))
}

fn logins_are_counted_and_failed_ones_leave_the_server_idle(server: &Server, agent: &mut Client) {
    let pending = offer(server, &reader()).unwrap();
    let counts = |agent: &mut Client| {
        let now = activity(agent);
        ["pending_logins", "connections", "logins"].map(|key| now[key].as_u64().unwrap())
    };
    assert_eq!(counts(agent), [1, 0, 0]);
    let mut clients = [relay(pending), direct(server)].map(|target| sql::connect(&target));
    assert_eq!(counts(agent), [0, 2, 2]);
    assert_eq!(activity(agent)["idle_ms"], 0);
    assert_eq!(
        activity(agent)["reader_pids"],
        json!([sql::backend_pid(&mut clients[0])])
    );
    kill(sql::backend_pid(&mut clients[1]), Signal::TERM);
    drop(clients);
    let is_idle = |agent: &mut Client| activity(agent)["idle_ms"].as_u64() > Some(300);
    wait_for("the server is idle", TIMEOUT, || {
        is_idle(agent) && activity(agent)["reader_cpu_us"] != 0
    });
    refusal(&format!(
        "{} password=wrong",
        through_gateway(server, &header(WITH_PASSWORD))
    ));
    drop(offer(server, &reader()));
    wait_for_no_client(agent);
    assert!(is_idle(agent));
    assert_eq!(counts(agent), [0, 0, 2]);
}

fn only_a_superusers_session_closes_admission(server: &Server, agent: &mut Client) {
    for statement in ["SET pg_quorum.admission = closed", "SHOW pg_quorum.activity"] {
        let error = watchdog(server).batch_execute(statement).unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::INSUFFICIENT_PRIVILEGE));
    }
    for statement in [
        "ALTER SYSTEM SET pg_quorum.admission = closed",
        "ALTER ROLE postgres SET pg_quorum.admission = closed",
        "SET pg_quorum.admission = closed; SELECT 1 / 0",
    ] {
        agent.batch_execute(statement).unwrap_err();
        offer(server, &reader()).unwrap();
    }
    let mut other = sql::connect(&direct(server));
    sql::execute(&mut other, "SET pg_quorum.admission = closed");
    sql::execute(agent, "SET pg_quorum.admission = open");
    assert_unavailable(server, &reader());
    drop(other);
    wait_for("admission is open", TIMEOUT, || offer(server, &reader()).is_ok());
}

fn ignored_roles_apply_to_open_sessions(server: &Server, agent: &mut Client) {
    let _earlier = watchdog(server);
    let before = activity(agent);
    assert_eq!(before["connections"], 1);
    agent
        .batch_execute("ALTER SYSTEM SET pg_quorum.ignored_roles = 'a b'")
        .unwrap_err();
    sql::execute(
        agent,
        r#"ALTER SYSTEM SET pg_quorum.ignored_roles = 'other, "Watch,dog"'"#,
    );
    reload(agent);
    let _later = watchdog(server);
    assert!(has_no_client(agent));
    assert_eq!(activity(agent)["logins"], before["logins"]);
}

fn closed_admission_lets_only_admitted_clients_replicas_and_cancels_in(server: &Server, agent: &mut Client) {
    let mut running = sql::connect(&direct(server));
    sql::execute(agent, "SET pg_quorum.admission = draining");
    let pending = offer(server, &reader()).expect("a writer does not drain");
    sql::execute(agent, "SET pg_quorum.admission = closed");
    assert_unavailable(server, &reader());
    assert_eq!(
        refusal(&direct(server)).code(),
        Some(&SqlState::CANNOT_CONNECT_NOW)
    );
    assert_eq!(sql::value(&mut sql::connect(&relay(pending)), "SELECT 1"), "1");

    let replicate = |kind| {
        psql(
            server,
            &format!("{} replication={kind}", direct(server)),
            "IDENTIFY_SYSTEM",
        )
    };
    replicate("true").unwrap();
    assert!(
        replicate("database")
            .unwrap_err()
            .contains("does not accept new connections")
    );

    let token = running.cancel_token();
    let sleeper = std::thread::spawn(move || running.batch_execute("SELECT pg_sleep(60)"));
    replica::wait_until(
        agent,
        "SELECT bool_or(wait_event = 'PgSleep') FROM pg_stat_activity",
    );
    token.cancel_query(NoTls).unwrap();
    assert_eq!(
        sleeper.join().unwrap().unwrap_err().code(),
        Some(&SqlState::QUERY_CANCELED)
    );
    sql::execute(agent, "RESET pg_quorum.admission");
}

/// Where an agent would stop the server, this one checks that nobody logs in until more clients have tried.
fn no_client_gets_in_after_a_count_of_zero(server: &Server, agent: &mut Client) {
    const LOGINS: u32 = 60;
    let (attempts, logins) = (AtomicU32::new(0), AtomicU32::new(0));
    let before = activity(agent)["logins"].as_u64().unwrap();
    let connect = |has_header| {
        while logins.load(Ordering::SeqCst) < LOGINS {
            let client = match has_header {
                true => offer(server, &reader())
                    .ok()
                    .map(|stream| sql::connect(&relay(stream))),
                false => Client::connect(&direct(server), NoTls).ok(),
            };
            logins.fetch_add(client.is_some().into(), Ordering::SeqCst);
            attempts.fetch_add(1, Ordering::SeqCst);
        }
    };
    let mut counts = Vec::new();
    std::thread::scope(|scope| {
        let threads = [true, false].map(|has_header| scope.spawn(move || connect(has_header)));
        let is_running = || threads.iter().any(|thread| !thread.is_finished());
        let wait_for_attempts = || {
            let enough = attempts.load(Ordering::SeqCst) + 3;
            while is_running() && attempts.load(Ordering::SeqCst) < enough {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        };
        while is_running() {
            sql::execute(agent, "SET pg_quorum.admission = closed");
            while !has_no_client(agent) {}
            let at_stop = activity(agent)["logins"].clone();
            wait_for_attempts();
            counts.push((at_stop, activity(agent)["logins"].clone()));
            sql::execute(agent, "SET pg_quorum.admission = open");
            wait_for_attempts();
        }
    });
    assert!(
        counts.iter().all(|(at_stop, later)| at_stop == later),
        "{counts:?}"
    );
    assert_eq!(activity(agent)["logins"], before + u64::from(logins.into_inner()));
}

fn a_crash_resets_counts_and_admission(cluster: &Cluster, agent: &mut Client) {
    let (mut client, _pending) = (cluster.connect(), offer(&cluster.server, &reader()).unwrap());
    sql::execute(agent, "SET pg_quorum.admission = closed");
    kill(sql::backend_pid(&mut client), Signal::KILL);
    wait_for("the server has restarted", TIMEOUT, || {
        cluster
            .server_log()
            .matches("ready to accept connections")
            .count()
            == 2
    });
    assert!(has_no_client(&mut local(cluster, &cluster.server)));
    offer(&cluster.server, &reader()).unwrap();
}

/// During a smart shutdown, as during a start, only the postmaster knows that it accepts no connection.
fn a_postmaster_that_refuses_clients_does_so_at_the_header(server: &Server) {
    let _session = sql::connect(&direct(server));
    kill(server.postmaster().unwrap(), Signal::TERM);
    wait_for("the shutdown has begun", TIMEOUT, || {
        Client::connect(&direct(server), NoTls).is_err()
    });
    assert_unavailable(server, &reader());
}
