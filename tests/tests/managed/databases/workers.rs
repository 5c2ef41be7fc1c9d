//! The background workers of extensions, in branches and in databases that may sleep.

use api::{Access, State};
use pg_quorum_tests::c_library;
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

/// Creates `shop`, whose function `run_in_worker` runs a statement in a background worker.
fn create(service: &Service, flags: &[&str]) -> Access {
    let library = c_library::build(&service.cluster, "background");
    let shop = service.create("shop", flags);
    let function = "CREATE FUNCTION run_in_worker(text) RETURNS void LANGUAGE c";
    service.psql(&shop.uri, &format!("{function} AS '{}'", library.display()));
    shop
}

#[test]
fn a_branchs_workers_reach_its_original_only_when_they_are_allowed() {
    let service = Service::start("database-workers");
    let shop = create(&service, &[]);
    service.psql(
        &shop.uri,
        &format!(
            "CREATE EXTENSION dblink; CREATE TABLE calls (); CREATE TABLE local (n int);
             CREATE FUNCTION call() RETURNS text RETURN dblink_exec('{}', 'INSERT INTO calls DEFAULT VALUES')",
            shop.uri
        ),
    );
    let count = |uri: &str, table: &str| service.psql(uri, &format!("SELECT count(*) FROM {table}"));
    // Returns whether a worker could connect, and whether it could run a program.
    let try_workers = |uri: &str| {
        let before = (count(&shop.uri, "calls"), count(uri, "local"));
        service.psql(uri, "SELECT run_in_worker('SELECT call()')");
        service.psql(uri, "SELECT run_in_worker($$COPY local FROM PROGRAM 'echo 1'$$)");
        (
            count(&shop.uri, "calls") != before.0,
            count(uri, "local") != before.1,
        )
    };
    let set = |name: &str, uri: &str, value: &str| {
        service.run(&["set", name, &format!("pg_quorum.allow_workers={value}")]);
        wait_for("the new value", TIMEOUT, || {
            service.psql(uri, "SHOW pg_quorum.allow_workers") == value
        });
    };
    assert_eq!(try_workers(&shop.uri), (true, true));

    let branched = service
        .quorumctl()
        .args(["database", "branch", "shop", "staging"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&branched.stderr);
    assert!(
        said.contains("quorumctl database set staging pg_quorum.allow_workers=on"),
        "{said}"
    );
    let staging = service.database::<Access>(&["uri", "staging"]).uri;
    assert_eq!(try_workers(&staging), (false, false));
    let log = service
        .database::<api::Logs>(&["logs", "staging"])
        .lines
        .join("\n");
    assert!(log.contains("set pg_quorum.allow_workers to on"), "{log}");
    // Workers still work in their own database, and sessions still connect.
    let before = count(&staging, "local");
    service.psql(
        &staging,
        "SELECT run_in_worker('INSERT INTO local VALUES (2)'), call()",
    );
    assert_ne!(count(&staging, "local"), before);

    set("staging", &staging, "on");
    service.run(&["failover", "staging"]);
    assert_eq!(try_workers(&staging), (true, true));
    let second = service.database::<Access>(&["branch", "staging", "second"]).uri;
    assert_eq!(try_workers(&second), (false, false));
    set("shop", &shop.uri, "off");
    assert_eq!(try_workers(&shop.uri), (false, false));
    assert!(
        service
            .refused(&["set", "shop", "pg_quorum.allow_workers=maybe"])
            .contains("Expected auto")
    );

    // Citus is known by its library's name. This one is preloaded, and brings libpq with it.
    let citus = service.cluster.layout.bin().join("citus.so");
    let directory = service.supervisor.binaries.pg_config("--pkglibdir").unwrap();
    std::fs::copy(std::path::Path::new(&directory).join("dblink.so"), &citus).unwrap();
    service.run(&[
        "set",
        "second",
        &format!("shared_preload_libraries={}", citus.display()),
    ]);
    let refusal = service.try_psql(&second, "SELECT call()").unwrap_err();
    assert!(
        refusal.contains("pg_quorum.allow_workers") && refusal.contains("Permission denied"),
        "{refusal}"
    );
    set("second", &second, "on");
    service.psql(&second, "SELECT call()");
}

#[test]
fn a_workers_transaction_keeps_its_database_awake() {
    let service = Service::start("database-busy-worker");
    let shop = create(&service, &["--ignore", "autovacuum"]);
    service.run(&["set", "shop", "pg_quorum.allow_workers=off"]);
    let start = "SET statement_timeout = '1s'; SELECT run_in_worker('SELECT pg_sleep(999)')";
    assert!(
        service
            .try_psql(&shop.uri, start)
            .unwrap_err()
            .contains("statement timeout")
    );
    service.wait_until("shop", "the worker as a reason, and as a warning", |database| {
        let is_about_workers = |text: &str| text.contains("worker");
        database
            .awake_reasons
            .iter()
            .any(|reason| is_about_workers(&reason.detail))
            && database.warnings.iter().any(|warning| is_about_workers(warning))
    });
    service.run(&["set", "shop", "--sleep-after", "200ms"]);
    std::thread::sleep(std::time::Duration::from_secs(3));
    let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'test worker'";
    assert_eq!(service.psql(&shop.uri, end), "t");
    service.wait_for_state("shop", State::Sleeping);
}
