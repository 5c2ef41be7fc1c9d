//! Pooled clients across sleeps, planned changes of their servers, and crashes.

use api::{Access, State};
use deployment::{Signal, kill, wait_until_gone};
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect};
use pg_quorum_tests::sql::{self, value};
use pg_quorum_tests::wait_for;

use super::{Clients, Idle, pooled};
use crate::gateway::assert_contains;

#[test]
fn a_planned_change_fails_no_transaction_and_a_crash_only_the_running_ones() {
    let options = Options {
        second_gateway: true,
        ..Options::default()
    };
    let service = Service::start_with("pooling-outages", options);
    service.create("shop", &["--replicas=1"]);
    let uri = service.through_gateway(1, &pooled(&service, "shop").uri);
    let mut idle = connect(&pooled(&service, "shop").uri);
    let clients = Clients::start(&uri, 8);
    for command in [
        &["failover", "shop"][..],
        &["set", "shop", "max_connections=120"],
        &["failover", "shop"],
    ] {
        clients.wait_for_progress();
        service.run(command);
    }
    assert_eq!(clients.finish(&uri).failed, []);

    let (clients, mut running) = (Clients::start(&uri, 8), connect(&uri));
    sql::execute(&mut running, "BEGIN; INSERT INTO pooled VALUES (1000000000)");
    clients.wait_for_progress();
    service.kill_writer("shop");
    assert!(running.batch_execute("COMMIT").is_err());
    let told = clients.finish(&uri);
    assert!(told.failed.len() <= 8, "{:?}", told.failed);
    assert_eq!(value(&mut idle, "SHOW max_connections"), "120");
}

#[test]
fn a_database_sleeps_under_an_open_session_and_a_stop_ends_that_with_its_reason() {
    let service = Service::start("pooling-sleep");
    service.create("shop", &["--sleep-after=500ms"]);
    let uri = pooled(&service, "shop").uri;
    let (mut client, mut stuck) = (connect(&uri), connect(&uri));
    sql::execute(&mut client, "CREATE TABLE t AS SELECT 1 AS n");
    service.wait_for_state("shop", State::Sleeping);
    assert_eq!(value(&mut client, "TABLE t"), "1");

    // A transaction that does not end delays a restart for a limited time.
    sql::execute(&mut stuck, "BEGIN; INSERT INTO t VALUES (2)");
    service.run(&["restart", "shop"]);
    assert!(stuck.batch_execute("COMMIT").is_err());
    assert_eq!(value(&mut client, "SELECT sum(n) FROM t"), "1");

    let owner: Access = service.database(&["uri", "shop", "--pooled", "--owner"]);
    let mut owner = connect(&owner.uri);
    service.run(&["restore", "shop", "--time=now", "--yes"]);
    assert_eq!(
        (value(&mut client, "TABLE t"), value(&mut owner, "SELECT 1")),
        ("1".into(), "1".into())
    );

    let idle = Idle::connect(&service, &uri);
    service.run(&["stop", "shop"]);
    assert_contains(&idle.error_of_next_query(), "is stopped");
    service.run(&["start", "shop"]);
    assert_eq!(service.psql(&uri, "TABLE t"), "1");
}

#[test]
fn a_gateway_that_stops_ends_sessions_between_their_transactions() {
    let options = Options {
        gateway_flags: vec!["--drain-timeout=10s".to_owned()],
        ..Options::default()
    };
    let service = Service::start_with("pooling-drain", options);
    let uris = [service.create("shop", &[]).uri, pooled(&service, "shop").uri];
    let [mut running, mut busy] = [(); 2].map(|()| uris.each_ref().map(|uri| connect(uri)));
    let idle = uris.each_ref().map(|uri| Idle::connect(&service, uri));
    running
        .iter_mut()
        .for_each(|client| sql::execute(client, "BEGIN; SELECT pg_current_xact_id()"));
    let gateway = service.gateways[0].running_pid().unwrap();
    kill(gateway, Signal::TERM);
    wait_for("no transaction begins", TIMEOUT, || {
        busy.iter_mut()
            .all(|client| client.batch_execute("SELECT").is_err())
    });
    running
        .iter_mut()
        .for_each(|client| sql::execute(client, "COMMIT"));
    idle.into_iter()
        .for_each(|it| assert_contains(&it.error_of_next_query(), "the gateway is stopping"));
    assert!(wait_until_gone(gateway, TIMEOUT));
}
