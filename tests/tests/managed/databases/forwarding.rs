//! Write forwarding on a managed database.

use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

#[test]
fn readers_write_as_themselves_when_one_parameter_allows_it() {
    let service = Service::start("database-forwarding");
    let shop = service.create("shop", &["--replicas", "1"]);
    service.psql(
        &shop.uri,
            "CREATE TABLE t (who text DEFAULT session_user); CREATE ROLE clerk LOGIN PASSWORD 'secret'; GRANT ALL ON t TO clerk;
             CREATE FUNCTION leave() RETURNS text LANGUAGE plpgsql AS 'BEGIN RESET SESSION AUTHORIZATION; RETURN current_user; END'",
    );
    let as_role = |role: &str| {
        let (_, rest) = shop.reader_uri.split_once('@').expect("a user");
        format!("postgresql://{role}.shop-ro:secret@{rest}")
    };
    let (clerk, insert) = (as_role("clerk"), "INSERT INTO t DEFAULT VALUES");
    wait_for("the reader gets a replica", TIMEOUT, || {
        service
            .try_psql(&clerk, "SELECT pg_is_in_recovery()")
            .is_ok_and(|found| found == "t")
    });
    assert!(
        service
            .try_psql(&clerk, insert)
            .unwrap_err()
            .contains("read-only")
    );

    service.run(&["set", "shop", "pg_quorum.writable_readers=on"]);
    wait_for("the reader writes", TIMEOUT, || {
        service.try_psql(&clerk, insert).is_ok()
    });
    assert_eq!(
        service.psql(&clerk, "SELECT who, pg_is_in_recovery() FROM t"),
        "clerk|t"
    );
    assert_eq!(service.psql(&clerk, "SELECT leave()"), "clerk");
    let escalation = service.try_psql(&clerk, "DO 'BEGIN SET ROLE app; END'");
    assert!(escalation.unwrap_err().contains("permission denied"));

    service.run(&["failover", "shop"]);
    wait_for("the reader writes after the failover", TIMEOUT, || {
        service.try_psql(&shop.reader_uri, insert).is_ok()
    });
    assert_eq!(
        service.psql(&shop.uri, "SELECT string_agg(DISTINCT who, ' ') FROM t"),
        "app clerk"
    );
}
