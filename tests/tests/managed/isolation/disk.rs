//! The disk that computes share.

use api::{Logs, State};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect};
use pg_quorum_tests::wait_for;

use super::{assert_refused, findings};

/// Far more than any disk of these tests has.
const ROWS: &str =
    "SELECT repeat('x', 1000) || g, g FROM (SELECT generate_series(1, 2000000) AS g) AS endless";

#[test]
fn temporary_and_unlogged_data_stay_within_the_budget() {
    let service = Service::start("isolation-budget");
    let uri = service.create("shop", &["--local-disk=20MB"]).uri;
    let mut bystander = connect(&uri);
    bystander
        .batch_execute("CREATE TEMP TABLE small AS SELECT 1")
        .unwrap();
    for statement in [
        format!("CREATE TEMP TABLE t AS {ROWS}"),
        format!("SELECT max(v) FROM ({ROWS} ORDER BY -g) AS sorted (v)"),
    ] {
        service.try_psql(&uri, &statement).expect_err(&statement);
        service.wait_until("shop", "space is free", |it| {
            !it.warnings.concat().contains("--local-disk")
        });
    }
    let log = service.database::<Logs>(&["logs", "shop"]).lines.concat();
    assert!(
        log.contains("ending process") && log.contains("may take 20 MB"),
        "{log}"
    );

    service.psql(&uri, "CREATE UNLOGGED TABLE u (v text, g int)");
    assert_refused(
        &service,
        &uri,
        &format!("INSERT INTO u {ROWS}"),
        "exceed the budget for the local disk",
    );
    service.wait_until("shop", "a warning", |it| {
        it.warnings.concat().contains("raise --local-disk")
    });
    service.psql(&uri, "CREATE TABLE logged AS SELECT generate_series(1, 10000)");
    service.psql(&uri, "TRUNCATE u");
    wait_for("the table may grow again", TIMEOUT, || {
        service.try_psql(&uri, "INSERT INTO u VALUES ('x', 1)").is_ok()
    });
    bystander.batch_execute("TABLE small").unwrap();
    service.run(&["stop", "shop"]);
    service.run(&["start", "shop"]);
    assert_eq!(service.psql(&uri, "SHOW max_slot_wal_keep_size"), "20MB");
}

#[test]
fn a_neighbor_writes_beside_a_greedy_database_and_the_supervisor_survives_a_full_disk() {
    let service = Service::nodes_only("isolation-disk", Options::default());
    let disk = LoopDisk::mount(
        &deployment::Account::caller(),
        &service.supervisor.process().data,
        1024,
    );
    service.start_supervisor();
    service.start_gateway(0);
    let [greedy, neighbor] = ["greedy", "neighbor"].map(|name| service.create(name, &[]).uri);
    let mut session = connect(&greedy);
    session
        .batch_execute("CREATE TEMP TABLE t (v text, g int)")
        .unwrap();
    session
        .batch_execute(&format!("INSERT INTO t {ROWS}"))
        .unwrap_err();
    service.psql(
        &neighbor,
        "CREATE TABLE t AS SELECT repeat('y', 1000) FROM generate_series(1, 40000)",
    );
    let log = service.database::<Logs>(&["logs", "greedy"]).lines.concat();
    assert!(
        log.contains("ending process") && !log.contains("No space left"),
        "{log}"
    );
    assert_eq!(findings(&service, "compute_disk"), []);

    let cache = service.writer("neighbor").pgdata;
    for name in ["greedy", "neighbor"] {
        service.run(&["stop", name]);
    }
    wait_for("the caches give way", TIMEOUT, || {
        disk.fill(0);
        !cache.exists() && service.show("greedy").state == State::Stopped
    });
    disk.free();
    assert_eq!(findings(&service, "compute_disk").len(), 1);
    service.kill_supervisor();
    disk.fill(0);
    let rest = std::fs::File::create(service.supervisor.process().data.join("rest"));
    std::io::copy(&mut std::io::repeat(0), &mut rest.unwrap()).unwrap_err();
    service.start_supervisor();
    assert_eq!(findings(&service, "compute_disk").len(), 1);
    disk.free();
    service.run(&["start", "neighbor"]);
    assert_eq!(service.psql(&neighbor, "SELECT count(*) FROM t"), "40000");
    service.supervisor.stop().unwrap();
}
