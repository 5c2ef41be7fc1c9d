//! What pooled clients share, and what they do not.

use std::process::Command;

use deployment::{Signal, capture, kill};
use pg_quorum_tests::service::{Service, TIMEOUT, connect};
use pg_quorum_tests::sql::{self, value};
use pg_quorum_tests::wait_for;
use postgres::error::SqlState;
use postgres::types::Type;

use super::{pgbouncers, pooled};
use crate::gateway::assert_contains;

#[test]
fn clients_share_connections_but_not_their_options() {
    let service = Service::start("pooling-sessions");
    let direct = service
        .create("shop", &["--memory=256MB:1GB", "--replicas=1"])
        .uri;
    let access = pooled(&service, "shop");
    assert!(pgbouncers(&service).is_empty());
    more_clients_than_connections_are_served(&service, &access.uri);
    options_reach_the_server(&service, &access.uri, &direct);
    a_named_statement_follows_its_client_or_is_refused(&service, &access.uri);
    a_statement_can_be_canceled(&service, &access.uri, &direct);
    service.wait_for_replicas("shop", 1);
    wait_for("a reader reaches the replica", TIMEOUT, || {
        let options = format!("{}&options=-cx.y%3D{}", access.reader_uri, rand::random::<u32>());
        service.psql(&options, "SELECT pg_is_in_recovery()") == "t"
    });
    assert_contains(
        &service
            .try_psql(&access.reader_uri, "CREATE TABLE t ()")
            .unwrap_err(),
        "read-only",
    );
    assert_contains(
        &service
            .try_psql(&format!("{}&replication=database", access.uri), "SELECT")
            .unwrap_err(),
        "without ~pool",
    );

    let [first] = pgbouncers(&service)[..] else {
        panic!("one PgBouncer runs")
    };
    kill(first, Signal::KILL);
    wait_for("a new PgBouncer serves", TIMEOUT, || {
        service.try_psql(&access.uri, "SELECT").is_ok()
    });
    wait_for("it ends after its last client", TIMEOUT, || {
        pgbouncers(&service).is_empty()
    });
    let _client = connect(&access.uri);
    service.kill_gateway(0);
    wait_for("it ends with the gateway", TIMEOUT, || {
        pgbouncers(&service).is_empty()
    });
}

fn more_clients_than_connections_are_served(service: &Service, uri: &str) {
    assert_eq!(service.psql(uri, "SHOW max_connections"), "102");
    let script = service.directory().join("script.sql");
    std::fs::write(&script, "SELECT pg_sleep(0.02)").unwrap();
    let mut pgbench = service.client("pgbench");
    let output = capture(
        pgbench
            .args(["-n", "-c200", "-t3", "-Mextended", "-f"])
            .arg(script)
            .arg(uri),
    );
    assert_contains(&output.unwrap(), "processed: 600/600");
}

fn options_reach_the_server(service: &Service, uri: &str, direct: &str) {
    let with = |options: &str| format!("{uri}&options={options}");
    for path in ["one", "two", "one"] {
        let uri = with(&format!("-csearch_path%3D{path}&application_name={path}"));
        assert_eq!(
            service.psql(
                &uri,
                "SELECT current_setting('search_path'), current_setting('application_name')"
            ),
            format!("{path}|{path}")
        );
    }
    assert_eq!(service.psql(uri, "SHOW search_path"), "\"$user\", public");
    assert_contains(
        &service
            .try_psql(&with("-cwork_mem%3Dmuch"), "SELECT")
            .unwrap_err(),
        "invalid value for parameter",
    );

    let mut earlier = connect(uri);
    assert_eq!(value(&mut earlier, "SHOW timezone"), "UTC");
    sql::execute(&mut connect(uri), "SET application_name = billing");
    assert_eq!(value(&mut earlier, "SHOW application_name"), "[pool]");
    service.psql(direct, "ALTER ROLE app SET timezone = 'Asia/Kolkata'");
    service.psql(direct, "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app' AND pid <> pg_backend_pid()");
    assert_eq!(value(&mut earlier, "SELECT 1"), "1");
    assert_eq!(value(&mut connect(uri), "SHOW timezone"), "Asia/Kolkata");
}

fn a_named_statement_follows_its_client_or_is_refused(service: &Service, uri: &str) {
    let version = capture(Command::new(deployment::pgbouncer()).arg("--version")).unwrap();
    let is_old = version.split('.').nth(1).unwrap().parse::<u32>().unwrap() < 21;
    let [mut one, mut other] = [(); 2].map(|()| connect(uri));
    assert_eq!(
        one.query_typed("SELECT $1", &[(&7, Type::INT4)]).unwrap()[0].get::<_, i32>(0),
        7
    );
    if is_old {
        let refused = capture(
            service
                .client("pgbench")
                .args(["-n", "-t1", "-Mprepared", "-f"])
                .arg(service.directory().join("script.sql"))
                .arg(uri),
        );
        return assert_contains(&format!("{:#}", refused.unwrap_err()), "PgBouncer 1.21");
    }
    let statement = one.prepare("SELECT 1").unwrap();
    sql::execute(&mut other, "BEGIN");
    assert_eq!(one.query_one(&statement, &[]).unwrap().get::<_, i32>(0), 1);
}

fn a_statement_can_be_canceled(service: &Service, uri: &str, direct: &str) {
    let mut client = connect(uri);
    let token = client.cancel_token();
    let sleeper = std::thread::spawn(move || client.simple_query("SELECT pg_sleep(600)").unwrap_err());
    wait_for("it sleeps", TIMEOUT, || {
        service.psql(
            direct,
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        ) == "1"
    });
    token.cancel_query(postgres::NoTls).unwrap();
    assert_eq!(sleeper.join().unwrap().code(), Some(&SqlState::QUERY_CANCELED));
}
