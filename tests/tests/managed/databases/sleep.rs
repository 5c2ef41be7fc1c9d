//! Sleeps and wakes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::State;
use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::sql;

use crate::databases::value;

const CLIENTS: u64 = 10;

/// Each round's clients arrive around the moment at which the supervisor stops the writer. None tries twice.
pub fn race_with_sleeps(service: &Service, uri: &str, rounds: u64) {
    service.psql(uri, "CREATE TABLE arrivals ()");
    service.run(&["set", "shop", "--sleep-after", "1ms", "--replicas", "0"]);
    let (wakes, served) = (service.show("shop").usage.wakes, AtomicU64::new(0));
    let arrive = |after_ms| {
        std::thread::sleep(Duration::from_millis(after_ms));
        sql::execute(&mut connect(uri), "INSERT INTO arrivals DEFAULT VALUES");
        served.fetch_add(1, Ordering::Relaxed);
    };
    let mut round = 0;
    // On a busy machine, fewer rounds meet a sleep.
    while round < rounds || service.show("shop").usage.wakes < wakes + rounds / 4 {
        std::thread::scope(|scope| {
            for client in 0..CLIENTS {
                scope.spawn(move || arrive(round * 137 % (800 + round) + client * 5));
            }
        });
        round += 1;
    }
    let wakes = service.show("shop").usage.wakes - wakes;
    assert_eq!(
        value(uri, "SELECT count(*) FROM arrivals"),
        (round * CLIENTS).to_string()
    );
    println!(
        "{} connects during {wakes} sleeps, none failed",
        served.into_inner()
    );
}

#[test]
fn a_database_sleeps_after_a_failover_and_wakes_for_every_client() {
    let service = Service::start("database-sleep");
    let shop = service.create("shop", &["--replicas", "2"]);
    // A stall of the machine must cause no failover of its own.
    service.run(&["set", "shop", "pg_quorum.lease=20s"]);
    service.psql(
        &shop.uri,
        "CREATE EXTENSION IF NOT EXISTS pg_quorum; CREATE TABLE t AS SELECT 1 n",
    );
    let first = service.writer("shop").port;
    service.wait_for_replicas("shop", 2);
    service.run(&["failover", "shop"]);
    assert_ne!(service.writer("shop").port, first);
    service.wait_for_replicas("shop", 2);
    let next_epoch = value(&shop.uri, "SELECT epoch + 1 FROM quorum.volume");

    service.run(&["set", "shop", "--sleep-after", "1s"]);
    let usage = service.wait_for_state("shop", State::Sleeping).usage;
    assert!(service.supervisor.compute_processes().is_empty());
    assert!(usage.cpu_seconds > 0.0 && usage.awake_seconds > 1.0, "{usage:?}");
    let mut session = connect(&shop.uri);
    sql::execute(&mut session, "INSERT INTO t VALUES (2)");
    assert_eq!(sql::value(&mut session, "SELECT sum(n) FROM t"), "3");
    assert_eq!(
        sql::value(&mut session, "SELECT epoch FROM quorum.volume"),
        next_epoch
    );
    drop(session);
    race_with_sleeps(&service, &shop.uri, 8);
}
