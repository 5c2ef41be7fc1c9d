//! A pool admits exactly the clients that the server would admit, although it has connections that are logged in.

use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::sql::{self, value};

use super::{Idle, pooled};
use crate::gateway::assert_contains;
use crate::gateway::wire::{OTHER_HOST, VERSION_3_0, VERSION_3_2, Wire, startup};

/// Returns whether a client from this address is asked for its password.
fn is_challenged(service: &Service, from: std::net::Ipv4Addr) -> Result<(), String> {
    let mut wire = Wire::connect_from(from, service.gateways[0].port);
    let outcome = wire
        .send(&startup(VERSION_3_0, "app.shop~pool"))
        .finish(0)
        .unwrap_err();
    if outcome == "a password is needed" {
        Ok(())
    } else {
        Err(outcome)
    }
}

#[test]
fn a_role_needs_its_present_password_and_rights() {
    let service = Service::start("pooling-roles");
    let admin = service.create("shop", &[]).uri;
    service.psql(&admin, r#"CREATE ROLE "jane.d'oe" LOGIN PASSWORD 'first'"#);
    let address = service.gateways[0].address();
    let uri = |role: &str, password: &str, database: &str| {
        format!("postgresql://{role}.shop~pool:{password}@{address}/{database}?sslmode=require")
    };
    let jane = |password| uri("jane.d'oe", password, "app");
    let refusal = |uri: &str| service.try_psql(uri, "SELECT").unwrap_err();
    let mut earlier = connect(&jane("first"));
    sql::execute(&mut earlier, "BEGIN");
    assert_eq!(service.psql(&jane("first"), "SELECT current_user"), "jane.d'oe");
    assert_eq!(
        service.psql(&pooled(&service, "shop").uri, "SELECT current_user"),
        "app"
    );
    assert_contains(&refusal(&jane("wrong")), "password authentication failed");
    assert_contains(
        &refusal(&uri("nobody", "first", "app")),
        "password authentication failed",
    );
    assert_contains(
        &refusal(&uri("jane.d'oe", "first", "pgbouncer")),
        "does not exist",
    );
    assert_contains(
        &refusal(&uri("jane.d'oe", "first", "template0")),
        "not currently accepting",
    );
    assert_contains(&refusal(&uri("quorum_replica", "first", "app")), "reserved");
    service.psql(
        &admin,
        "CREATE ROLE zero LOGIN PASSWORD 'first' CONNECTION LIMIT 0",
    );
    assert_contains(
        &refusal(&uri("zero", "first", "app")),
        "FATAL:  too many connections for role",
    );
    let changes = [
        (
            r#"ALTER ROLE "jane.d'oe" NOLOGIN"#,
            r#"ALTER ROLE "jane.d'oe" LOGIN"#,
            "not permitted to log in",
        ),
        (
            "REVOKE CONNECT ON DATABASE app FROM PUBLIC",
            "GRANT CONNECT ON DATABASE app TO PUBLIC",
            "permission denied",
        ),
        (
            r#"ALTER ROLE "jane.d'oe" VALID UNTIL '2001-01-01'"#,
            r#"ALTER ROLE "jane.d'oe" VALID UNTIL 'infinity'"#,
            "password authentication failed",
        ),
    ];
    for (change, undo, expected) in changes {
        service.psql(&admin, change);
        assert_contains(&refusal(&jane("first")), expected);
        service.psql(&admin, undo);
        service.psql(&jane("first"), "SELECT");
    }

    let idle = Idle::connect(&service, &jane("first"));
    service.psql(&admin, r#"ALTER ROLE "jane.d'oe" PASSWORD 'second'"#);
    assert_contains(&refusal(&jane("first")), "password authentication failed");
    sql::execute(&mut earlier, "COMMIT");
    // A session with the former password gets none of the new one's connections.
    let end = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'jane.d''oe'";
    service.psql(&admin, end);
    let mut later = connect(&jane("second"));
    assert_eq!(value(&mut later, "SELECT 1"), "1");
    assert_contains(&idle.error_of_next_query(), "password authentication failed");
    assert_eq!(value(&mut later, "SELECT 2"), "2");
}

#[test]
fn the_access_rules_and_the_allowed_networks_see_each_client() {
    let service = Service::start("pooling-rules");
    service.create("shop", &[]);
    let (uri, file) = (
        pooled(&service, "shop").uri,
        service.directory().join("pg_hba.conf"),
    );
    let set_rules = |text: &str| {
        std::fs::write(&file, text).unwrap();
        service.run(&["set", "shop", "--hba", file.to_str().unwrap()]);
    };
    let mut earlier = connect(&uri);
    sql::execute(&mut earlier, "BEGIN");
    assert_eq!(is_challenged(&service, OTHER_HOST), Ok(()));

    set_rules("hostssl all all 127.0.0.1/32 scram-sha-256");
    assert_contains(
        &is_challenged(&service, OTHER_HOST).unwrap_err(),
        "no pg_hba.conf entry for host \"127.0.0.2\"",
    );
    assert_contains(
        &is_challenged(&service, [127, 0, 0, 1].into()).unwrap_err(),
        "no encryption",
    );
    service.psql(&uri, "SELECT");
    for method in ["trust", "password"] {
        set_rules(&format!("host all all all {method}"));
        assert_contains(
            &service.try_psql(&uri, "SELECT").unwrap_err(),
            "must log in with scram-sha-256",
        );
    }
    set_rules("host all all all md5");
    service.psql(&uri, "SELECT");
    service.run(&["set", "shop", "--allow", "127.0.0.1"]);
    assert_contains(
        &is_challenged(&service, OTHER_HOST).unwrap_err(),
        "does not allow connections from 127.0.0.2",
    );
    sql::execute(&mut earlier, "COMMIT");

    let mut newer = Wire::connect(service.gateways[0].port);
    let version = newer.send(&startup(VERSION_3_2, "app.shop~pool")).read(13);
    assert_eq!(version, b"v\0\0\0\x0c\0\x03\0\0\0\0\0\0");
    let log = service.database::<api::Logs>(&["logs", "shop"]).lines.concat();
    assert!(
        !log.contains("SCRAM-SHA-256$") && !log.contains("authentication failed"),
        "{log}"
    );
}
