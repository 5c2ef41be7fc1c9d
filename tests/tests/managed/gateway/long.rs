//! Tests that the default run skips.

use api::State;
use deployment::Server;
use pg_quorum_tests::postgres_tests::PostgresTests;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect, flags};
use pg_quorum_tests::{sql, wait_for};

use crate::gateway::assert_contains;

#[test]
fn postgresqls_core_regression_tests_pass_through_the_gateway() {
    let service = Service::start("gateway-regression");
    // The script `sequence` expects to run as the owner of the catalogs.
    let password = "regression";
    service.psql(
        &service.create("shop", &[]).uri,
        &format!("ALTER ROLE postgres PASSWORD '{password}'"),
    );
    // The expected plans are those of PostgreSQL's defaults.
    service.run(&[
        "set",
        "shop",
        "compute_query_id=regress",
        "pg_quorum.policy_sizing=off",
    ]);
    let server = Server {
        port: service.gateways[0].port,
        ..service.writer("shop")
    };
    let environment = [
        ("PGPASSWORD", password),
        ("PGSSLMODE", "require"),
        ("PGCHANNELBINDING", "require"),
        ("HOME", "/nonexistent"),
    ];
    let directory = service.directory().join("regress");
    let outcome = PostgresTests::CoreRegression.run_as(&server, &directory, "postgres.shop", &environment);
    if let Some(failure) = outcome.failure {
        panic!("{failure}");
    }
    assert!(outcome.scripts > 200);
    println!("{} scripts have passed through the gateway", outcome.scripts);
}

#[test]
fn a_wake_without_a_login_ends_early_and_a_name_can_be_used_again() {
    let service = Service::start_with(
        "gateway-wakes",
        Options {
            plain: true,
            ..Options::default()
        },
    );
    let uri = service.create("shop", &["--sleep-after=200ms"]).uri;
    service.psql(&uri, "CREATE TABLE first ()");
    service.wait_for_state("shop", State::Sleeping);
    service.run(&["set", "shop", "--sleep-after=1h"]);
    let refused = service
        .try_psql(&format!("{uri}&password=wrong"), "")
        .unwrap_err();
    assert_contains(&refused, "password authentication failed");
    service.wait_for_state("shop", State::Sleeping);

    // No replica takes over, so the client waits for a new compute.
    service.psql(&uri, "INSERT INTO first DEFAULT VALUES");
    service.kill_writer("shop");
    let mut session = connect(&uri);
    assert_eq!(
        sql::value(&mut session, "SELECT count(*) FROM first, pg_sleep(4)"),
        "1"
    );

    service.run(&["delete", "shop", "--yes"]);
    let uri = service.create("shop", &[]).uri;
    assert_eq!(service.psql(&uri, "SELECT to_regclass('first') IS NULL"), "t");
}

#[test]
fn renewed_credentials_are_used_while_a_session_stays_open() {
    let options = Options {
        supervisor_flags: flags(&["--token-lifetime=1min"]),
        ..Options::default()
    };
    let service = Service::start_with("gateway-renewal", options);
    let access = service.create("shop", &[]);
    let mut session = connect(&access.uri);
    let gateway = &service.gateways[0];
    let file = gateway.data.join(format!("credentials/{}.token", access.volume));
    // A renewal comes after a third of the lifetime, so the first token has expired at the fifth.
    let mut tokens = std::collections::BTreeSet::new();
    wait_for("four renewals", TIMEOUT, || {
        tokens.extend(std::fs::read(&file));
        tokens.len() > 4
    });
    assert_eq!(sql::value(&mut session, "SELECT 1"), "1");
    let authority = service.supervisor.keys().join("ca.pem");
    let strict = format!(
        "{}&sslmode=verify-full&channel_binding=require&sslrootcert={}",
        access.uri,
        authority.display()
    );
    assert_eq!(service.psql(&strict, "SELECT 2"), "2");
    let log = std::fs::read_to_string(gateway.log()).unwrap();
    assert!(!log.contains("expired"), "{log}");
}
